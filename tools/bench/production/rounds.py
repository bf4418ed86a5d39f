"""Interleaved measurement of several systems."""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from report import Rounds

#: Runs a load for some seconds. Returns requests per second, and µs of CPU per request.
Measure = Callable[[float], tuple[float, float]]


@dataclass(frozen=True)
class Options:
    rounds: int
    seconds: float
    #: If not empty, only rows whose name has one of these texts.
    only: tuple[str, ...] = ()
    #: Without the systems that Piko is compared with.
    is_training: bool = False
    #: Further binaries of Piko to compare with, by the names of their columns.
    other_builds: Mapping[str, Path] = field(default_factory=dict)

    def selects(self, row: str) -> bool:
        return not self.only or any(text in row for text in self.only)


def interleave(systems: Mapping[str, Measure], rounds: int, seconds: float) -> tuple[Rounds, Rounds]:
    """Return the rates and the CPU times, after a warm-up."""
    rates, times = Rounds(systems), Rounds(systems)
    for measure in systems.values():
        measure(seconds)
    for _ in range(rounds):
        for name in random.sample(list(systems), len(systems)):
            rate, time = systems[name](seconds)
            rates.add(name, rate)
            times.add(name, time)
    return rates, times
