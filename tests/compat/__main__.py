"""Compatibility guard: fails if anything that a release offered is gone. See README.md."""

import argparse
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import access_log
import aliases
import contract
import data_dirs
import error_codes
import exit_codes
import metrics
import owners
import released_files
import routes
import rust_types
import saved_state
import sessions
import settings
import snapshot
import traffic
import withdrawals
from deployment import Deployment
from testkit.program import CheckError, Program

import commands

# How long a running deployment gets to show a recorded item, such as a log line still buffered.
SETTLE_SECONDS = 20.0
FAILURES = (CheckError, OSError, LookupError, ValueError, subprocess.TimeoutExpired)


class Guard:
    """Runs checks and reports their results."""

    def __init__(self, record: bool) -> None:
        self.record = record
        self.failed = False
        self.has_additions = False

    def check(self, name: str, run: Callable[[], Iterable[str]]) -> None:
        """Run a check that yields a message for each failure."""
        failures: list[str] = []
        try:
            failures.extend(run())
        except FAILURES as error:
            failures.append(f"{type(error).__name__}: {error}")
        print(f"{'FAILED' if failures else 'ok':6} {name}", flush=True)
        for failure in failures:
            print(textwrap.indent(failure.strip(), " " * 9))
        self.failed |= bool(failures)

    def compare(self, name: str, collect: Callable[[], set[str]], *, poll: bool = False) -> None:
        """Compare a surface with its snapshot. With `poll`, collect again while items are missing."""
        recorded = snapshot.read(name)
        added: set[str] = set()

        def removals() -> list[str]:
            deadline = time.monotonic() + SETTLE_SECONDS
            current = collect()
            while poll and not recorded <= current and time.monotonic() < deadline:
                time.sleep(0.2)
                current |= collect()
            added.update(current - recorded)
            return [f"removed: {item}" for item in sorted(recorded - current)]

        self.check(name, removals)
        if self.record:
            snapshot.extend(name, added)
        for item in sorted(added):
            print(f"         {'recorded' if self.record else 'new'}: {item}")
        self.has_additions |= bool(added)


def check_deployment(guard: Guard, piko: Program) -> list[str]:
    """Compare the surfaces that need running processes."""
    with ExitStack() as stack:
        deployment = Deployment(piko, stack)
        traffic.send(deployment)
        guard.compare("routes", partial(routes.collect_queries, deployment), poll=True)
        guard.compare("metrics", partial(metrics.collect, deployment), poll=True)
        guard.compare("access-log", partial(access_log.collect, deployment), poll=True)
        guard.compare("exit-codes", partial(exit_codes.collect, deployment))
        guard.compare("actions", partial(routes.collect_actions, deployment))
    return []


def main() -> int:
    """Run every check and return the exit code."""
    parser = argparse.ArgumentParser(prog="tests/python tests/compat", description=__doc__)
    parser.add_argument("binary", type=Path, help="the piko binary to check")
    parser.add_argument("--record", action="store_true", help="add new items to the snapshots")
    args = parser.parse_args()

    # Exit by exception, so that the deployment's processes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    guard = Guard(args.record)
    with tempfile.TemporaryDirectory(prefix="piko-compat-") as scratch:
        piko = Program(args.binary.resolve(), Path(scratch))
        piko.link_plugin_cache()
        guard.compare("commands", partial(commands.collect, piko))
        guard.compare("keys", partial(settings.collect_keys, piko))
        guard.compare("variables", partial(settings.collect_variables, piko))
        guard.compare("error-codes", error_codes.collect)
        guard.compare("contract", contract.collect)
        guard.check("former key names", partial(aliases.check, piko))
        guard.check("public Rust types", rust_types.check)
        guard.check("released files are unchanged", released_files.check_digests)
        guard.check("released configuration files", partial(released_files.check_configuration, piko))
        guard.check("released flags", partial(released_files.check_flags, piko))
        guard.check("released plugins", partial(released_files.check_plugins, piko))
        guard.check("released data directories", partial(data_dirs.check, piko))
        guard.check("released documents, events and store keys", partial(saved_state.check, piko))
        guard.check("released blocks and exports", partial(withdrawals.check, piko))
        guard.check("released claims and owners", partial(owners.check, piko))
        guard.check("released sessions", partial(sessions.check, piko))
        guard.check("deployment", partial(check_deployment, guard, piko))

    if guard.has_additions and not args.record:
        print(f"\nNew items are not guarded yet. Record them: tests/python tests/compat --record {args.binary}")
    if guard.failed:
        print("\nA released interface is missing or broken. See tests/compat/README.md.")
    return int(guard.failed)


if __name__ == "__main__":
    sys.exit(main())
