"""The same checks for every example load balancer, each with the real program. See README.md beside this file.

Usage: tests/python tests/balancers PIKO [PROGRAM...]
"""

import argparse
import contextlib
import sys
import tempfile
import traceback
from pathlib import Path

from balancers import checks
from balancers.cluster import Cluster
from balancers.examples import EXAMPLES, Example, find_program, unlisted_files
from balancers.running import Balancer
from testkit.program import Program

# How much of each log a failure prints.
LOG_TAIL = 2000


def main() -> None:
    programs = sorted({example.program for example in EXAMPLES})
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("piko", type=Path)
    parser.add_argument("programs", nargs="*", help=f"any of {', '.join(programs)}; all by default")
    options = parser.parse_args()
    if unknown := set(options.programs) - set(programs):
        parser.error(f"no example is for {', '.join(sorted(unknown))}")
    if unlisted := unlisted_files():
        sys.exit(f"add {', '.join(unlisted)} to tests/balancers/examples.py")

    examples = [example for example in EXAMPLES if example.program in (options.programs or programs)]
    results = [run_example(options.piko.resolve(), example) for example in examples]
    sys.exit(0 if all(results) else 1)


def run_example(binary: Path, example: Example) -> bool:
    """Run the checks on a new cluster, and return whether none has failed."""
    missing = [name for name in (example.program, "curl") if not find_program(name)]
    if missing:
        print(f"SKIPPED tests/balancers {example.name}: needs {', '.join(missing)}", flush=True)
        return True

    with contextlib.ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="piko-balancers-")))
        try:
            cluster = Cluster(stack, Program(binary, scratch))
            balancer = Balancer(stack, example, cluster)
            cluster.publish_services(balancer.agents_url)
            passed = run_checks(balancer)
        except Exception:
            print(f"FAILED {example.name}: setup\n{traceback.format_exc()}", flush=True)
            passed = False
        if not passed:
            for log in sorted(scratch.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text(errors='replace')[-LOG_TAIL:]}", file=sys.stderr)
    return passed


def run_checks(balancer: Balancer) -> bool:
    passed = True
    for check, subject, name in checks.plan(balancer):
        try:
            check(subject)
            print(f"ok {name}", flush=True)
        except Exception:
            print(f"FAILED {name}\n{traceback.format_exc(limit=-2)}", flush=True)
            passed = False
    return passed


main()
