"""Calibration and interleaved rounds."""

import random
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from statistics import median

from closed_loop import saturate
from open_loop import send_at_rate
from parts import scratch, stop, wait_for
from results import NGINX, PIKO, Load, Sample, value
from systems import Configurations
from workloads import Target

#: Running targets, by system and configuration.
Running = dict[str, dict[str, Target]]
SMALL_CONNECTIONS = (1, 4, 16, 64, 256)
REALISTIC_CONNECTIONS = 64
#: Requests per second of the open loop. Its client is Python, which must stay far from its own limit.
MAX_OFFERED = 2000


@dataclass(frozen=True)
class Plan:
    """Small requests use many short rounds: more samples reduce the error, longer ones do not."""

    rounds: int
    seconds: float

    @property
    def short_rounds(self) -> int:
        return max(1, self.rounds // 2)


def start_all(systems: dict[str, Configurations]) -> Running:
    running: Running = {system: {} for system in systems}
    for system, configurations in systems.items():
        for label, start in configurations.items():
            target = running[system][label] = start()
            wait_for(f"every endpoint responds through {system} ({label})", partial(serves_all, target), 60)
    return running


def serves_all(target: Target) -> bool:
    return send_at_rate(target, 1, 1e6, len(target.hosts))["failed"] == 0


def measure_small(systems: dict[str, Configurations], plan: Plan) -> Iterator[tuple[str, Load]]:
    running = start_all(systems)
    # The targets compare these two, so they get more rounds.
    rounds = {system: plan.rounds * (4 if system in (PIKO, NGINX) else 1) for system in systems}
    for connections in SMALL_CONNECTIONS:
        load, targets = calibrate(running, connections, plan.seconds / 4, plan.short_rounds)
        run = partial(saturate, connections=connections, seconds=load["seconds"])
        load["samples"] = interleave(targets, rounds, run)
        yield f"small-{connections}", load


def measure_realistic(systems: dict[str, Configurations], plan: Plan) -> Iterator[tuple[str, Load]]:
    running = start_all(systems)
    peak, targets = calibrate(running, REALISTIC_CONNECTIONS, plan.seconds / 4, plan.short_rounds)
    for system, configurations in running.items():
        for target in configurations.values():
            for process in target.processes if target is not targets[system] else ():
                stop(process)
    peak["seconds"] = plan.seconds
    run = partial(saturate, connections=REALISTIC_CONNECTIONS, seconds=plan.seconds)
    peak["samples"] = interleave(targets, dict.fromkeys(systems, plan.rounds), run)
    yield "realistic", peak

    slowest = min(value(peak, system, "rate") for system in systems)
    offered = min(MAX_OFFERED, max(100, int(slowest / 2) // 100 * 100))
    count = int(offered * plan.seconds)
    run = partial(send_at_rate, connections=REALISTIC_CONNECTIONS, rate=offered, count=count, warm_up=count // 2)
    samples = interleave(targets, dict.fromkeys(systems, plan.short_rounds), run)
    yield "fixed-rate", {**peak, "offered": offered, "calibration": {}, "samples": samples}


def calibrate(running: Running, connections: int, seconds: float, rounds: int) -> tuple[Load, dict[str, Target]]:
    """Choose the configuration of each system with the highest request rate. The load has no samples yet."""
    load = Load(connections=connections, seconds=seconds, offered=0, calibration={}, chosen={}, samples={})
    run = partial(saturate, connections=connections, seconds=seconds)
    for system, targets in running.items():
        best = next(iter(targets))
        if len(targets) > 1:
            samples = interleave(targets, dict.fromkeys(targets, rounds), run)
            rates = load["calibration"][system] = {label: [s["rate"] for s in samples[label]] for label in samples}
            best = max((median(rates[label]), label) for label in rates)[1]
        load["chosen"][system] = best
    return load, {system: running[system][label] for system, label in load["chosen"].items()}


def interleave(
    targets: dict[str, Target], rounds: dict[str, int], run: Callable[[Target], Sample]
) -> dict[str, list[Sample]]:
    """Run each round in random order, so that no target always follows the same other."""
    samples: dict[str, list[Sample]] = {name: [] for name in targets}
    for number in range(max(rounds.values())):
        for name in random.sample(list(targets), len(targets)):
            if number >= rounds[name]:
                continue
            try:
                sample = run(targets[name])
            except OSError as error:
                sys.exit(f"{name}: {error}; logs are in {scratch}")
            if not sample["requests"]:
                sys.exit(f"{name}: no request succeeded; logs are in {scratch}")
            samples[name].append(sample)
    return samples
