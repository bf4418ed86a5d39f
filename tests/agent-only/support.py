"""Nodes, services and polling for the tests of the agent-only build."""

import contextlib
import http.client
import os
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path

from testkit import spawn, wait_for
from testkit.node import Node
from testkit.service import Handler, Service

ROOT = Path(__file__).resolve().parents[2]
AGENT, PIKO = os.environ["AGENT"], os.environ["PIKO"]


class Backend(Handler):
    """Responds with the path, and records POST bodies as an OTLP collector would."""

    def do_GET(self):
        self.send(200, self.path.encode())

    def do_POST(self):
        self.server.posts.append((self.path, self.read_body()))
        self.send(200)


def get(port, path, headers=None):
    """The body of a successful response, or None."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        try:
            connection.request("GET", path, headers=headers or {})
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None


class Case(unittest.TestCase):
    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = {"HOME": str(self.dir)}
        self.log = self.dir / "log"

    def execute(self, *command, code=0, **options):
        """Runs a command to its end, and returns its output and errors."""
        options = {"env": self.env, "cwd": self.dir} | options
        result = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=60, **options)
        self.assertEqual(result.returncode, code, f"{command}: {result.stdout}{result.stderr}")
        return result.stdout + result.stderr

    def spawn(self, *command, **options):
        options = {"env": self.env, "cwd": self.dir} | options
        return spawn(self.enterContext(contextlib.ExitStack()), self.log, *command, **options)

    def write(self, name, text):
        (self.dir / name).write_text(text)
        return name

    def serve(self, server):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def service(self):
        return self.enterContext(Service(Backend, posts=[]))

    def node(self, *flags):
        """Starts a node, and returns its proxy and upstream ports."""
        node = Node(self.enterContext(contextlib.ExitStack()), PIKO, self.log, env=self.env, cwd=self.dir)
        node.start({}, *flags)
        return node.proxy_port, node.upstream_port

    def eventually(self, condition):
        wait_for("the condition", condition, error=lambda text: AssertionError(f"{text}\n{self.log.read_text()}"))
