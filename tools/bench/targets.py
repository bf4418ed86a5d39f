"""The table of measurements and targets that the feature benchmarks print."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from parts import scratch, stop_all
from report import Rounds, table

#: Measurement, value, baseline, ratio and target.
Row = tuple[str, str, str, str, str]


def compare(what: str, rounds: Rounds, of: str, to: str, spec: str, target: str) -> Row:
    value, baseline = (format(rounds.of(name), spec) for name in (of, to))
    return what, value, baseline, rounds.ratio_with_error(of, to), target


@contextmanager
def printed_rows() -> Iterator[list[Row]]:
    """Collect rows, then stop all processes and print the table. After a failure, their logs are kept."""
    rows: list[Row] = []
    try:
        yield rows
    finally:
        stop_all()
        # Also after a failure, so that finished measurements are not lost.
        print("\n".join(table(("Measurement", "Value", "Baseline", "Ratio", "Target"), rows)))
    shutil.rmtree(scratch)
