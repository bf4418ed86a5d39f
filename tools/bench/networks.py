#!/usr/bin/env python3
"""Compare Piko with other tunnels on slow, lossy and interrupted links. Prints Markdown. Needs root.

docs/benchmarks.md describes the method. These variables are optional: PIKO (a binary other than bin/piko), BASELINE
(an earlier Piko), RATHOLE (its binary), FRP (the directory of frps and frpc), and KEEP_LOGS=1.
Each trial runs in network namespaces of its own, which have no route to anything else.
"""

import argparse
import asyncio
import fnmatch
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import page
import parts
from compare import DEFAULT_BUILD, PAGE, find_optional, version
from machine import hardware
from wan.measurements import Sample
from wan.scenarios import SCENARIOS
from wan.table import Results, is_distorted, render
from wan.tunnels import SYSTEMS

BEGIN, END = (f"<!-- {edge}: written by make bench SUITE=networks -->\n" for edge in ("begin", "end"))
#: How many trials on slow links run beside each one on a fast link.
LIGHT_PER_JOB = 6
#: Seconds between the starts of trials, which is when they need the most CPU time.
STAGGER = 0.4


def find_systems(chosen: list[str]) -> dict[str, tuple[str, Path]]:
    """Return the title and the path of each system that is available."""
    found = {"piko": ("Piko", parts.PIKO), "direct": ("No tunnel", Path())}
    if "baseline" in chosen and (path := find_optional([], "an earlier Piko", "BASELINE")):
        found["baseline"] = f"Piko {version(path)}", path
    if {"frp", "frp-quic"} & set(chosen) and (path := find_optional([], "frp", "FRP", "frps", "frpc")):
        found["frp"], found["frp-quic"] = (f"frp {version(path / 'frps')}", path), ("frp, QUIC", path)
    if "rathole" in chosen and (path := find_optional([], "rathole", "RATHOLE")):
        found["rathole"] = f"rathole {version(path)}", path
    return {system: found[system] for system in chosen if system in found}


async def run_trial(name: str, system: str, path: Path, number: int) -> Sample:
    command = [sys.executable, "-m", "wan.trial", name, system, str(path), str(number)]
    process = await asyncio.create_subprocess_exec(
        *command, cwd=Path(__file__).parent, stdout=subprocess.PIPE, stderr=subprocess.PIPE, process_group=0
    )
    try:
        output, errors = await process.communicate()
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
    sample: Sample = {} if process.returncode else json.loads(output)
    values = " ".join(f"{metric}={value:.2f}" for metric, value in sample.items()) or "error:"
    busy = " (busy machine: lower --jobs)" if is_distorted(sample) else ""
    print(f"{name:21} {system:9} {values}{busy} {errors.decode()}".rstrip(), file=sys.stderr)
    return sample


async def run(names: list[str], systems: dict[str, tuple[str, Path]], jobs: int, results: Results) -> None:
    """Replace the results of these scenarios and systems."""
    heavy, light, starting = asyncio.Semaphore(jobs), asyncio.Semaphore(jobs * LIGHT_PER_JOB), asyncio.Lock()

    async def schedule(name: str, system: str, number: int) -> None:
        async with light if SCENARIOS[name].is_light else heavy:
            async with starting:
                await asyncio.sleep(STAGGER)
            results["samples"][name][system].append(await run_trial(name, system, systems[system][1], number))

    async with asyncio.TaskGroup() as group:
        # The longest scenarios are last in the table.
        for name in reversed(names):
            for system in (system for system in SCENARIOS[name].systems if system in systems):
                results["titles"][system] = systems[system][0]
                results["samples"].setdefault(name, {})[system] = []
                for number in range(SCENARIOS[name].trials):
                    group.create_task(schedule(name, system, number))


def select(known: list[str], patterns: str) -> list[str]:
    chosen: set[str] = set()
    for pattern in patterns.split(","):
        if not (matches := fnmatch.filter(known, pattern)):
            raise argparse.ArgumentTypeError(f"{pattern!r} matches none of {', '.join(known)}")
        chosen.update(matches)
    return [name for name in known if name in chosen]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, known in (("--only", list(SCENARIOS)), ("--systems", list(SYSTEMS))):
        text = f"names or globs, separated by commas: {', '.join(known)}"
        parser.add_argument(flag, type=partial(select, known), default=known, help=text)
    jobs = 2 * len(os.sched_getaffinity(0))
    parser.add_argument("--jobs", type=int, default=jobs, help=f"concurrent trials on fast links (default: {jobs})")
    parser.add_argument("--results", type=Path, metavar="FILE", help="JSON file to create, or to update with this run")
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks.md")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if options.write and not DEFAULT_BUILD:
        parser.error("--write publishes results for bin/piko only, as built by `make piko`: unset PIKO")
    if "piko" in options.systems and not parts.PIKO.is_file():
        parser.error(f"{parts.PIKO} does not exist; `make piko` builds bin/piko")
    if not os.path.exists("/dev/net/tun") or subprocess.run(["unshare", "--net", "true"]).returncode:
        parser.error("needs network namespaces and /dev/net/tun; run as root")
    return options


def main() -> None:
    # Each trial has a directory of its own.
    shutil.rmtree(parts.scratch)
    options = parse_options()
    results = Results(date=time.strftime("%Y-%m-%d"), hardware=hardware(), titles={}, samples={})
    if options.results and options.results.exists():
        try:
            saved = json.loads(options.results.read_text())
            results["titles"], results["samples"] = saved["titles"], saved["samples"]
        except (OSError, ValueError, KeyError, TypeError) as error:
            sys.exit(f"--results: {options.results} is not the result of an earlier run: {error}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    asyncio.run(run(options.only, find_systems(options.systems), options.jobs, results))
    print(render(results))
    if options.results:
        options.results.write_text(json.dumps(results, indent=1) + "\n")
    samples = results["samples"]
    if failed := [name for name in samples if not all(map(all, samples[name].values()))]:
        sys.exit(f"could not measure {','.join(failed)}")
    if options.write:
        if missing := [name for name in SCENARIOS if "piko" not in samples.get(name, {})]:
            sys.exit(f"--write publishes complete results only, and these lack {','.join(missing)}")
        page.replace_section(PAGE, BEGIN, END, render(results))


if __name__ == "__main__":
    main()
