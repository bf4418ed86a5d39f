"""A cluster of two nodes with the same settings, for the tests of plugins that must work through any node."""

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from testkit.node import Node

ROOT = Path(__file__).resolve().parents[2]
PIKO = Path(os.environ.get("PIKO", ROOT / "target/debug/piko")).resolve()


def piko(*args):
    """Returns the output of a command that must succeed."""
    return subprocess.run([PIKO, *args], check=True, capture_output=True, text=True).stdout.strip()


@contextlib.contextmanager
def scratch():
    """Works in a temporary directory, and yields the stack that ends the processes. A failure prints their log."""
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder), contextlib.ExitStack() as stack:
        Path("piko.log").touch()
        try:
            yield stack
        except BaseException:
            print(Path("piko.log").read_text()[-4000:], file=sys.stderr)
            raise


def start_nodes(stack, config):
    first = Node(stack, PIKO)
    first.start(config)
    second = Node(stack, PIKO)
    second.start(config, f"--cluster.join={first.gossip}")
    return first, second
