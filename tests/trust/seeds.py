"""The mapping from a seed to its setup and its pair."""

import argparse
import re
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

import files
from addresses import Addresses
from browsers import Browsers
from methods import Methods
from pairs import Pair, Setup
from tokens import Tokens


@dataclass(frozen=True)
class Family:
    name: str
    create: Callable[[int, Random], Setup]
    # Starting nodes is what takes time, so the seeds of a setup share them unless a pair changes the node.
    seeds_per_setup: int = 1
    needs_namespace: bool = False


ADDRESSES = Family("addresses", Addresses, 54, needs_namespace=True)
BROWSERS = Family("browsers", Browsers, 16)
TOKENS = Family("tokens", Tokens, 26)
FILES = Family("files", files.scenario)
METHODS = Family("methods", Methods, 20)
# Every 120 seeds have these setups, in this order.
ROUND = [ADDRESSES, BROWSERS, TOKENS, FILES, FILES, FILES, FILES, METHODS]
POSITIONS = [position for position, family in enumerate(ROUND) for _ in range(family.seeds_per_setup)]
# Seven rounds have each form of `trusted_proxies` once, and each damaged file twice.
DEFAULT_SEEDS = "840"


@dataclass(frozen=True)
class SetupId:
    """The nth setup of a family."""

    family: Family
    number: int

    @staticmethod
    def of(seed: int) -> "SetupId":
        rounds, offset = divmod(seed, len(POSITIONS))
        position = POSITIONS[offset]
        family = ROUND[position]
        return SetupId(family, rounds * ROUND.count(family) + ROUND[:position].count(family))

    def generate(self) -> Setup:
        return self.family.create(self.number, Random(f"{self.family.name} {self.number}"))


def generate_pair(setup: Setup, seed: int) -> Pair:
    """Return a pair that does not depend on which other seeds run."""
    return setup.pair(Random(seed))


def parse(text: str) -> range:
    """Parse a number of seeds, or a range such as `17..18`."""
    match = re.fullmatch(r"(?:(\d+)\.\.)?(\d+)", text)
    if not match or not (seeds := range(int(match[1] or 0), int(match[2]))):
        raise argparse.ArgumentTypeError(f"{text!r} selects no seed: expected a number, or FIRST..END")
    return seeds
