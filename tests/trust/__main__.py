"""Checks that a denied request stays denied after a change that must not matter: `tests/python tests/trust PIKO`."""

import argparse
import http.client
import os
import shlex
import sys
import tempfile
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import network
import seeds
from forgeries import unlisted_headers
from lab import Lab
from pairs import Failure, compare, section
from testkit.program import CheckError, Program

# Setups mostly wait for their processes to start.
WORKERS = 4
# The report lists this many seeds for each kind of failure.
MAX_LISTED = 12


@dataclass(frozen=True)
class Skip:
    needs: str


# The seeds that have not passed, with the reason for each.
Results = dict[int, Failure | Skip]


def run_setup(piko: Path, setup_id: seeds.SetupId, numbers: list[int], has_namespace: bool) -> Results:
    """Run the seeds of one setup, and return those that have not passed."""
    if setup_id.family.needs_namespace and not has_namespace:
        return dict.fromkeys(numbers, Skip("`ip`, and root or user namespaces"))
    setup = setup_id.generate()
    results: Results = {}
    pending = list(numbers)
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="piko-trust-")))
        lab = Lab(Program(piko, scratch), stack)
        try:
            setup.start(lab)
            while pending:
                pair = seeds.generate_pair(setup, pending[0])
                if pair.needs_ipv6 and not network.has_ipv6():
                    results[pending[0]] = Skip("IPv6")
                elif failure := compare(pair, lab):
                    results[pending[0]] = failure
                del pending[0]
        except (CheckError, OSError, http.client.HTTPException) as error:
            # The remaining seeds fail too, since their nodes are in an unknown state.
            details = "\n".join([section("setup", "\n".join(lab.transcript)), section("error", str(error))])
            results |= dict.fromkeys(pending, Failure(f"an error in a setup for {setup_id.family.name}", details))
    return results


def report(piko: Path, results: Results, total: int) -> bool:
    """Print the first failure of each kind in full, and then a summary. Return whether any seed has failed."""
    failed: dict[str, list[int]] = defaultdict(list)
    skipped: dict[str, int] = defaultdict(int)
    for seed, result in sorted(results.items()):
        if isinstance(result, Skip):
            skipped[result.needs] += 1
            continue
        if result.kind not in failed:
            command = f"TRUST_SEEDS={seed}..{seed + 1} tests/python tests/trust {shlex.quote(str(piko))}"
            print(f"seed {seed}: {result.kind}\n{result.details}\n{section('repeat', command)}\n")
        failed[result.kind].append(seed)
    for kind, numbers in failed.items():
        rest = f" and {len(numbers) - MAX_LISTED} more" if len(numbers) > MAX_LISTED else ""
        print(f"FAILED {kind}: seeds {', '.join(map(str, numbers[:MAX_LISTED]))}{rest}")
    for needs, count in skipped.items():
        print(f"SKIPPED tests/trust: {count} seeds need {needs}")
    print(f"{total - len(results)} of {total} seeds passed")
    return bool(failed)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("piko", type=Path, help="the binary to test")
    parser.add_argument(
        "--seeds",
        type=seeds.parse,
        default=os.environ.get("TRUST_SEEDS") or seeds.DEFAULT_SEEDS,
        help=f"a number of seeds, or a range such as 17..18; default: TRUST_SEEDS, or {seeds.DEFAULT_SEEDS}",
    )
    args = parser.parse_args()
    piko = args.piko.resolve(strict=True)
    has_namespace = network.enter_namespace()
    if names := unlisted_headers():
        sys.exit(f"add these headers from the manual to tests/trust/forgeries.py: {', '.join(names)}")

    setups: dict[seeds.SetupId, list[int]] = defaultdict(list)
    for seed in args.seeds:
        setups[seeds.SetupId.of(seed)].append(seed)
    results: Results = {}
    with ThreadPoolExecutor(WORKERS) as pool:
        for result in pool.map(lambda setup_id: run_setup(piko, setup_id, setups[setup_id], has_namespace), setups):
            results |= result
    sys.exit(1 if report(args.piko, results, len(args.seeds)) else 0)


if __name__ == "__main__":
    main()
