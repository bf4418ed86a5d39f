"""The raw results of a comparison, as saved in JSON, and the targets they are held against."""

from dataclasses import dataclass
from statistics import median
from typing import Literal, TypedDict

from report import Rounds

PIKO, PIKO_PLAIN, NGINX = "Piko", "Piko, no profile", "Two NGINX hops"
GO_PIKO, FRP, FRP_TCP, RATHOLE = "Go Piko", "frp", "frp, TCP", "rathole"
#: These forward bytes and do not parse HTTP.
BYTE_FORWARDERS = (FRP_TCP, RATHOLE)
#: A result this close to its target counts as met.
TOLERANCE = 0.05

Metric = Literal["rate", "cpu", "p50", "p99"]


class Sample(TypedDict):
    """One system in one round. Times are in microseconds; `cpu` is per request, and 0 where it is not measured."""

    requests: int
    failed: int
    rate: float
    cpu: float
    p50: float
    p99: float


class Load(TypedDict):
    connections: int
    seconds: float
    #: Requests per second of an open loop, and 0 for a closed one.
    offered: int
    #: Requests per second, by system and configuration.
    calibration: dict[str, dict[str, list[float]]]
    chosen: dict[str, str]
    #: By system, in the order of the rounds.
    samples: dict[str, list[Sample]]


class Results(TypedDict):
    date: str
    hardware: str
    #: Whether Piko was bin/piko.
    default_build: bool
    versions: dict[str, str]
    skipped: list[str]
    #: Per GET, by process.
    instructions: dict[str, float]
    #: `small-N` for each number of connections, `realistic` and `fixed-rate`.
    loads: dict[str, Load]


def value(load: Load, system: str, metric: Metric) -> float:
    return median(sample[metric] for sample in load["samples"][system])


def ratio(load: Load, system: str, baseline: str, metric: Metric) -> tuple[float, str]:
    """Return the median ratio over the rounds that both took part in, also as text with its standard error."""
    rounds = Rounds((system, baseline))
    for ours, theirs in zip(load["samples"][system], load["samples"][baseline], strict=False):
        rounds.add(system, ours[metric])
        rounds.add(baseline, theirs[metric])
    return rounds.ratio(system, baseline), rounds.ratio_with_error(system, baseline)


@dataclass(frozen=True)
class Goal:
    label: str
    bound: Literal["≤", "≥"]
    limit: float
    #: The value and its text. None if it was not measured.
    result: tuple[float, str] | None

    @property
    def status(self) -> str:
        if self.result is None:
            return "not measured"
        excess = (self.result[0] / self.limit - 1) * (1 if self.bound == "≤" else -1)
        return "met" if excess <= 0 else f"met, within {TOLERANCE:.0%}" if excess <= TOLERANCE else "missed"


def goals(results: Results) -> list[Goal]:
    loads = results["loads"]

    def against(baseline: str, name: str, metric: Metric) -> tuple[float, str] | None:
        is_measured = name in loads and baseline in loads[name]["samples"]
        return ratio(loads[name], PIKO, baseline, metric) if is_measured else None

    rates = [
        Goal(f"Requests/s ÷ two NGINX hops, {count} connections", "≥", limit, against(NGINX, f"small-{count}", "rate"))
        for count, limit in ((4, 0.9), (16, 0.9), (64, 1.15), (256, 1.15))
    ]
    return [
        *rates,
        Goal("CPU per request ÷ two NGINX hops, 64 connections", "≤", 0.95, against(NGINX, "small-64", "cpu")),
        Goal("p50 latency ÷ two NGINX hops, one connection", "≤", 1.15, against(NGINX, "small-1", "p50")),
        Goal("Realistic request, requests/s ÷ rathole", "≥", 1.0, against(RATHOLE, "realistic", "rate")),
    ]
