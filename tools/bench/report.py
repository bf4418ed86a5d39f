"""The report: tables of medians, and ratios taken round by round."""
import math
from statistics import median, stdev


class Rounds:
    """Figures of several variants, a row a round. What the machine's other tenants do meanwhile falls on all of a
    round, so ratios are taken round by round."""

    def __init__(self, names):
        self.figures = {name: [] for name in names}

    def add(self, name, value):
        self.figures[name].append(value)

    def of(self, name):
        return median(self.figures[name])

    def ratio(self, of, to):
        return median(a / b for a, b in zip(self.figures[of], self.figures[to]))

    def ratio_with_error(self, of, to):
        """The ratio and its standard error, as text. That of a median is 1.25 times that of a mean."""
        logs = [math.log(a / b) for a, b in zip(self.figures[of], self.figures[to])]
        ratio = self.ratio(of, to)
        return f"{ratio:.2f} ± {ratio * 1.25 * stdev(logs) / len(logs) ** 0.5:.2f}" if len(logs) > 1 else f"{ratio:.2f}"


def table(head, rows):
    return [f"| {' | '.join(head)} |", "|" + "---|" * len(head), *(f"| {' | '.join(map(str, row))} |" for row in rows)]
