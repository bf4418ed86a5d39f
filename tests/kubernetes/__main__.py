"""Install the Helm chart and the Kustomize base on a real cluster, and follow the guide. See README.md."""

import argparse
import concurrent.futures
import os
import shutil
import sys
import time
import traceback
from pathlib import Path

import backend
import cluster
import discovery
import isolation
import lifecycle
import outages
import pods
import public
from installation import Installation
from testkit import sandbox
from testkit.daemons import run
from testkit.program import ROOT, CheckError

SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for module in (lifecycle, public, outages, isolation, pods, discovery)
    for scenario in module.SCENARIOS + getattr(module, "EXCLUSIVE", [])
}


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/python tests/kubernetes", description=__doc__)
    parser.add_argument("piko", type=Path, help="the binary to test")
    parser.add_argument("--only", type=lambda text: text.split(","), default=[*SCENARIOS], help=", ".join(SCENARIOS))
    parser.add_argument("--jobs", type=int, default=3, help="scenarios that run at once (default: 3)")
    parser.add_argument("--logs", type=Path, help="a directory for the logs of the cluster and of failed scenarios")
    arguments = parser.parse_args()
    if unknown := set(arguments.only) - set(SCENARIOS):
        parser.error(f"no scenario is called {', '.join(sorted(unknown))}; expected {', '.join(SCENARIOS)}")
    if not shutil.which(arguments.piko.resolve()):
        parser.error(f"there is no program at {arguments.piko}")
    if arguments.jobs < 1:
        parser.error("--jobs must be at least 1")
    return arguments


def import_image(kubernetes, program):
    """Imports the image under the names that the chart and the base expect. Returns a binary called `piko`."""
    binary, rootfs = kubernetes.scratch / "bin/piko", kubernetes.scratch / "rootfs"
    run(ROOT / "tools/split", program, binary)
    run(ROOT / "tools/rootfs", binary, rootfs)
    name = "docker.io/library/piko"
    kubernetes.import_image(rootfs, f"{name}:latest")
    version = run(binary, "--version").split()[1]
    # The released chart runs the current binary too.
    for tag in {version, lifecycle.RELEASE_VERSION}:
        run("ctr", "--namespace=k8s.io", "images", "tag", f"{name}:latest", f"{name}:{tag}")
    return binary


def run_scenario(kubernetes, binary, name):
    """Prints the result, and returns whether the scenario passed."""
    kubernetes.daemons.ensure_running()
    began, failure = time.monotonic(), None
    piko = Installation(kubernetes, name, binary)
    try:
        SCENARIOS[name](piko)
    except Exception as error:
        failure = str(error) if isinstance(error, CheckError) else traceback.format_exc()
        kubernetes.daemons.write(kubernetes.daemons.logs / f"{name}.pods.log", piko.diagnostics())
    lines = [f"{'FAILED' if failure else 'ok':6} {name} ({time.monotonic() - began:.0f} s)", *piko.notes, failure]
    print("\n       ".join(filter(None, lines)) + "\n", end="")
    piko.delete()
    return failure is None


def main():
    arguments = parse_arguments()
    scratch = sandbox.enter([*cluster.PROGRAMS, "git", "pebble", "pebble-challtestsrv", "traefik"], modules=["yaml"])
    try:
        kubernetes = cluster.Cluster(scratch)
        binary = import_image(kubernetes, arguments.piko.resolve())
        backend.start(kubernetes)
        names = dict.fromkeys(arguments.only)
        exclusive = [name for name in names if SCENARIOS[name] in discovery.EXCLUSIVE]
        shared = [name for name in names if name not in exclusive]
        with concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
            passed = list(pool.map(lambda name: run_scenario(kubernetes, binary, name), shared))
        passed += [run_scenario(kubernetes, binary, name) for name in exclusive]
        kubernetes.daemons.ensure_running()
    except CheckError as error:
        sys.exit(f"the cluster failed: {error}")
    finally:
        if arguments.logs:
            shutil.copytree(scratch / "logs", arguments.logs, dirs_exist_ok=True)
    print(f"{sum(passed)} of {len(passed)} scenarios passed")
    sys.exit(0 if all(passed) else "see the pods' logs with --logs DIRECTORY" if not arguments.logs else 1)


os.environ["PATH"] = f"{ROOT}/.cache/kubernetes/bin:{os.environ['PATH']}:/usr/sbin"
main()
