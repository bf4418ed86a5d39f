"""A cluster of two nodes with the same settings, for the tests of plugins that must work through any node."""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from testkit import free_port, spawn, wait_for
from testkit.client import request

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


class Node:
    def __init__(self, stack, config, join=None):
        self.stack = stack
        self.proxy, self.upstream, self.admin, self.gossip = (f"127.0.0.1:{free_port()}" for _ in range(4))
        path = Path(f"node-{self.admin}.yaml")
        path.write_text(json.dumps(config))
        flags = [f"--{port}.bind-addr={getattr(self, port)}" for port in ("proxy", "upstream", "admin")]
        flags += [f"--cluster.gossip.bind-addr={self.gossip}", "--cluster.peer.bind-addr=127.0.0.1:0"]
        if join:
            flags.append(f"--cluster.join={join.gossip}")
        process = spawn(stack, "piko.log", PIKO, "server", f"--config.path={path}", *flags)
        wait_for("the node", lambda: process.poll() or request(self.admin, "GET", "/ready").status == 200, timeout=600)
        assert process.poll() is None, "the node has exited"

    def agent(self, *args):
        return spawn(self.stack, "piko.log", PIKO, "agent", *args, f"--connect.url=http://{self.upstream}")


def start_nodes(stack, config):
    first = Node(stack, config)
    return first, Node(stack, config, join=first)
