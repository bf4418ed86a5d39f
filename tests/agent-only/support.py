"""Nodes, services and polling for the tests of the agent-only build."""

import contextlib
import http.client
import http.server
import os
import socket
import subprocess
import tempfile
import threading
import time
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
AGENT, PIKO = os.environ["AGENT"], os.environ["PIKO"]


class Service(http.server.BaseHTTPRequestHandler):
    """Responds with the path, and records POST bodies as an OTLP collector would."""

    def do_GET(self):
        self.respond(self.path.encode())

    def do_POST(self):
        self.server.posts.append((self.path, self.rfile.read(int(self.headers["content-length"]))))
        self.respond(b"")

    def respond(self, body):
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args):
        pass


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [sock.getsockname()[1] for sock in sockets]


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
        self.log = self.enterContext((self.dir / "log").open("a"))

    def execute(self, *command, code=0, **options):
        """Runs a command to its end, and returns its output and errors."""
        options = {"env": self.env, "cwd": self.dir} | options
        result = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=60, **options)
        self.assertEqual(result.returncode, code, f"{command}: {result.stdout}{result.stderr}")
        return result.stdout + result.stderr

    def spawn(self, *command, **options):
        options = {"env": self.env, "cwd": self.dir} | options
        process = subprocess.Popen(list(map(str, command)), stdout=self.log, stderr=self.log, **options)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def write(self, name, text):
        (self.dir / name).write_text(text)
        return name

    def serve(self, server):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server

    def service(self):
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Service)
        server.posts = []
        return self.serve(server)

    def node(self, *flags):
        """Starts a node, and returns its proxy and upstream ports."""
        ports = dict(zip(["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"], free_ports(5), strict=True))
        self.spawn(PIKO, "server", *(f"--{name}.bind-addr=127.0.0.1:{port}" for name, port in ports.items()), *flags)
        self.eventually(lambda: get(ports["admin"], "/ready") is not None)
        return ports["proxy"], ports["upstream"]

    def eventually(self, condition):
        deadline = time.monotonic() + 60
        while not condition():
            if time.monotonic() > deadline:
                self.fail(f"timed out:\n{(self.dir / 'log').read_text()[-4000:]}")
            time.sleep(0.05)
