"""A real node, and clients for it."""

import asyncio
import contextlib
import functools
import http.client
import json
import os
import socket
import subprocess
import sys
import textwrap
import time

import websockets.sync.client

PIKO = os.environ["TEST_PIKO"]
TIMEOUT = 20


def eventually(check):
    deadline = time.monotonic() + TIMEOUT
    while not (result := check()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return result


def connect_to_public_port(listener):
    """The node opens the port shortly after it confirms the listener."""

    def connect():
        with contextlib.suppress(ConnectionRefusedError):
            return socket.create_connection(("127.0.0.1", int(listener.address.rpartition(":")[2])), TIMEOUT)

    return eventually(connect)


def with_asyncio(test):
    @functools.wraps(test)
    def run(*args, **kwargs):
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), TIMEOUT))

    return run


class Node:
    def __init__(self, directory, secure=False, upstream_port=0, ports="32500-32599"):
        self.directory = directory
        flags = [f"--{port}.bind-addr=127.0.0.1:0" for port in ("proxy", "admin", "cluster.gossip", "cluster.peer")]
        flags += [f"--upstream.bind-addr=127.0.0.1:{upstream_port}", "--proxy.endpoint-grace=0"]
        flags += ["--proxy.public-url=https://*.example.com", "--proxy.domains=example.com"]
        flags += [f"--proxy.ports.range={ports}"]
        env = {}
        if secure:
            self.command("token", "key", "agents.key")
            self.command("cert", "new", "node", "--host", "localhost")
            flags += ["--upstream.tls.cert=certs/node.pem", "--upstream.tls.key=certs/node-key.pem"]
            flags += ["--log.level=debug"]
            env["PIKO_UPSTREAM_AUTH_HMAC_SECRET_KEY"] = (directory / "agents.key").read_text().strip()
        self.log = directory / "log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen([PIKO, "server", *flags], cwd=directory, env=env, stdout=log, stderr=log)
        started = eventually(lambda: self.logged("node started"))[0]
        self.proxy_port = int(started["proxy.addr"].rpartition(":")[2])
        self.upstream_port = int(started["upstream.addr"].rpartition(":")[2])
        self.url = f"https://localhost:{self.upstream_port}" if secure else f"http://127.0.0.1:{self.upstream_port}"
        self.options = {"url": self.url, "ca_file": directory / "certs/ca.pem" if secure else None}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def logged(self, text):
        assert self.process.poll() is None, self.log.read_text()
        return [json.loads(line) for line in self.log.read_text().split("\n")[:-1] if text in line]

    def command(self, *arguments):
        return subprocess.run([PIKO, *arguments], cwd=self.directory, env={}, capture_output=True, check=True).stdout

    def token(self, endpoint, *flags):
        return self.command("token", "new", "--key-file=agents.key", "--endpoints", endpoint, *flags).decode().strip()

    @contextlib.contextmanager
    def open(self, endpoint, path="/", body=None, headers=None, method=None):
        connection = http.client.HTTPConnection("127.0.0.1", self.proxy_port, timeout=TIMEOUT)
        with contextlib.closing(connection):
            headers = {"host": f"{endpoint}.example.com", **(headers or {})}
            connection.request(method or ("GET" if body is None else "POST"), path, body, headers)
            with connection.getresponse() as response:
                yield response

    def fetch(self, *args, **kwargs):
        with self.open(*args, **kwargs) as response:
            body = response.read()
            assert response.status == 200, body
            return body

    def has_endpoint(self, endpoint):
        with self.open(endpoint) as response:
            return b"no available upstreams" not in response.read()

    def connect(self):
        return socket.create_connection(("127.0.0.1", self.proxy_port), timeout=TIMEOUT)

    def websocket(self, endpoint, path, headers=None):
        url = f"ws://{endpoint}.example.com{path}"
        return websockets.sync.client.connect(url, sock=self.connect(), additional_headers=headers, max_size=None)


@contextlib.contextmanager
def script(source):
    """Run a Python program, and kill it if it outlives the block."""
    command = [sys.executable, "-u", "-c", textwrap.dedent(source)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()
