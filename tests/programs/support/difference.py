"""An expected difference between a step's direct result and its result through Piko."""

import re
from collections.abc import Callable


class Difference:
    """A reason, and the only results that it excuses.

    Each of `accepted` is a regular expression for the whole result, or a function of the direct and the actual result.
    """

    def __init__(self, reason: str, *accepted: str | Callable[[str, str], bool]) -> None:
        self.reason, self.accepted = reason, accepted

    def accepts(self, direct: str, result: str) -> bool:
        return any(rule(direct, result) if callable(rule) else re.fullmatch(rule, result) for rule in self.accepted)


def replacing(old: str, new: str) -> Callable[[str, str], bool]:
    """Accept the direct result with this one change."""
    return lambda direct, result: result == direct.replace(old, new)
