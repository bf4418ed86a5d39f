#!/usr/bin/env python3
"""Measure production traffic beside NGINX and HAProxy, and the cost of each guard. Prints Markdown.

docs/benchmarks.md describes the method. These variables are optional: PIKO (a binary other than bin/piko), BASELINE (an
earlier release) and PIKO_PLAIN (a build with PIKO_PGO=off). All traffic is on loopback.
"""

import argparse
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import parts
from compare import DEFAULT_BUILD, PAGE, find_optional, version
from machine import hardware
from page import replace_section
from production import guards, loads, tokens
from production.rounds import Options
from report import table

BEGIN, END = "<!-- begin: written by make bench -->\n", "<!-- end: written by make bench -->\n"


def report(options: Options) -> Iterator[str]:
    haproxy = version(shutil.which("haproxy") or "/usr/sbin/haproxy", "-v")
    yield f"Piko {version(parts.PIKO)}, NGINX {version(parts.NGINX, '-v')} and HAProxy {haproxy}, on {hardware()}."
    yield f"Measured on {time.strftime('%Y-%m-%d')}, in {options.rounds} rounds of {options.seconds:g} s."
    for head, rows in ((loads.head(options), loads.rows), (guards.HEAD, guards.rows)):
        yield from ["", *table(head, [])]
        yield from (table(head, [row])[-1] for row in rows(options))
    yield ""
    if options.selects("new token"):
        yield tokens.new_token(options.rounds)
    if options.selects("resumption"):
        yield loads.resumption()


def find_other_builds() -> dict[str, Path]:
    builds = {}
    if os.environ.get("BASELINE") and (path := find_optional([], "the baseline", "BASELINE")):
        builds[f"Piko {version(path)}"] = path
    if os.environ.get("PIKO_PLAIN") and (path := find_optional([], "the plain build", "PIKO_PLAIN")):
        builds["no profile"] = path
    return builds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", default=[], metavar="TEXT", help="run the rows with this text")
    parser.add_argument("--rounds", type=int, default=5, help="rounds per comparison (default: 5)")
    parser.add_argument("--seconds", type=float, default=2, help="per system and round (default: 2)")
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks.md")
    args = parser.parse_args()
    if args.rounds < 1 or not 1 <= args.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds from 1 to 60")
    if args.write and (args.only or not DEFAULT_BUILD):
        parser.error("--write publishes a complete run of bin/piko only: omit --only, and unset PIKO")
    if not parts.PIKO.is_file():
        parser.error(f"{parts.PIKO} does not exist; `make piko` builds bin/piko")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    markdown = ""
    try:
        for line in report(Options(args.rounds, args.seconds, tuple(args.only), other_builds=find_other_builds())):
            print(line, flush=True)
            markdown += line + "\n"
    finally:
        parts.stop_all()
    # After a failure the logs stay, to be read.
    shutil.rmtree(parts.scratch)
    if args.write:
        replace_section(PAGE, BEGIN, END, markdown)


if __name__ == "__main__":
    main()
