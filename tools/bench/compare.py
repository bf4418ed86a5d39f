#!/usr/bin/env python3
"""Compare Piko with two NGINX hops and with other tunnels. Prints Markdown, and saves the raw results as JSON.

docs/benchmarks.md describes the method. These variables are optional: GO_PIKO and RATHOLE (paths of binaries), FRP (the
directory of frps and frpc), PIKO_PLAIN (path of a build with PIKO_PGO=off), and PIKO (a binary other than bin/piko).
All traffic is on loopback.
"""

import argparse
import json
import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import instructions
import page
import parts
import peers
import systems
from machine import hardware
from measure import Plan, measure_realistic, measure_small
from results import FRP, FRP_TCP, GO_PIKO, NGINX, PIKO, PIKO_PLAIN, RATHOLE, Results, goals
from workloads import REALISTIC, SMALL, Workload, start_service

Systems = dict[str, Callable[[Workload], systems.Configurations]]
PARTS = ("small", "realistic", "instructions")
PAGE = parts.ROOT / "docs/benchmarks.md"
DEFAULT_BUILD = parts.PIKO == (parts.ROOT / "bin/piko").resolve()


def find_optional(skipped: list[str], name: str, variable: str, *programs: str) -> Path | None:
    """Return the path in the variable: a program, or the directory of `programs`."""
    if not os.environ.get(variable):
        what = f"the directory of {' and '.join(programs)}" if programs else "the path of its binary"
        print(f"skipping {name}: set {variable} to {what}", file=sys.stderr)
        skipped.append(name)
        return None
    path = Path(os.environ[variable]).resolve()
    for file in [path / program for program in programs] or [path]:
        if not shutil.which(file):
            sys.exit(f"{variable}: {file} is not an executable file; correct the path, or unset it to skip {name}")
    return path


def version(program: str | Path, flag: str = "--version") -> str:
    output = subprocess.run([program, flag], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
    found = re.search(r"\d+\.\d+\.\d+", output)
    return found[0] if found else "(development build)"


def find_systems(results: Results) -> Systems:
    versions, skipped = results["versions"], results["skipped"]
    found: Systems = {PIKO: partial(systems.piko, parts.PIKO)}
    versions[PIKO] = version(parts.PIKO)
    if path := find_optional([], PIKO_PLAIN, "PIKO_PLAIN"):
        found[PIKO_PLAIN] = partial(systems.piko, path)
    found[NGINX] = systems.nginx_hops
    versions["NGINX"] = version(parts.NGINX, "-v")
    if path := find_optional(skipped, GO_PIKO, "GO_PIKO"):
        found[GO_PIKO], versions[GO_PIKO] = partial(peers.go_piko, path), version(path)
    if path := find_optional(skipped, FRP, "FRP", "frps", "frpc"):
        found[FRP], versions[FRP] = partial(peers.frp, path), version(path / "frps")
        found[FRP_TCP] = partial(peers.frp_tcp, path)
    if path := find_optional(skipped, RATHOLE, "RATHOLE"):
        found[RATHOLE], versions[RATHOLE] = partial(peers.rathole, path), version(path)
    return found


def run(chosen: list[str], plan: Plan, file: Path) -> Results:
    results = Results(
        date=time.strftime("%Y-%m-%d"),
        hardware=hardware(),
        default_build=DEFAULT_BUILD,
        versions={},
        skipped=[],
        instructions={},
        loads={},
    )
    found, began = find_systems(results), time.monotonic()
    file.parent.mkdir(parents=True, exist_ok=True)

    def save(name: str) -> None:
        file.write_text(json.dumps(results, indent=1) + "\n")
        print(f"{time.monotonic() - began:4.0f} s: saved {name} in {file}", file=sys.stderr)

    for part, measure, workload in (("small", measure_small, SMALL), ("realistic", measure_realistic, REALISTIC)):
        if part in chosen:
            for name, load in measure({system: configure(workload) for system, configure in found.items()}, plan):
                results["loads"][name] = load
                save(name)
            parts.stop_all()
    if "instructions" in chosen:
        results["instructions"] = instructions.of("get", start_service(SMALL))
        save("instructions")
    return results


def parse_options() -> argparse.Namespace:
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    default_file = cache / f"piko/bench/{time.strftime('%Y%m%d-%H%M%S')}.json"
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="run this part; may be repeated")
    parser.add_argument("--rounds", type=int, default=6, help="rounds per comparison (default: 6)")
    parser.add_argument("--seconds", type=float, default=2, help="per realistic round, or 4 small (default: 2)")
    parser.add_argument("--save", type=Path, default=default_file, help="JSON file (default: in ~/.cache/piko/bench)")
    parser.add_argument("--render", type=Path, metavar="FILE", help="use saved results instead of measuring")
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks.md and its charts")
    options = parser.parse_args()
    if options.rounds < 1 or not 1 <= options.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds from 1 to 60")
    if options.write and options.only:
        parser.error("--write publishes a complete run: omit --only")
    if not options.render and options.write and not DEFAULT_BUILD:
        parser.error("--write publishes results for bin/piko only, as built by `make piko`: unset PIKO")
    if not options.render and not parts.PIKO.is_file():
        parser.error(f"{parts.PIKO} does not exist; `make piko` builds bin/piko")
    return options


def main() -> None:
    options = parse_options()
    if options.render:
        try:
            results: Results = json.loads(options.render.read_text())
        except (OSError, ValueError) as error:
            sys.exit(f"--render: cannot read {options.render}: {error}")
    else:
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 20_000), hard))
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
        try:
            results = run(options.only or list(PARTS), Plan(options.rounds, options.seconds), options.save)
        finally:
            parts.stop_all()
    # After a failure the logs stay, to be read.
    shutil.rmtree(parts.scratch)
    print(page.render(results)[0])
    for goal in goals(results):
        print(f"{goal.label}: target {goal.bound} {goal.limit:g}, {goal.status}")
    if options.write:
        if not (
            results["default_build"]
            and results["instructions"]
            and {"small-256", "fixed-rate"} <= results["loads"].keys()
        ):
            sys.exit("--write publishes a complete run of bin/piko only, and these results are not from one")
        page.write(results, PAGE)


if __name__ == "__main__":
    main()
