"""Two nodes, an agent and services that record their requests, for the tests of the cookbook's examples."""

import contextlib
import http.client
import json
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from harness import PIKO
from testkit import wait_for
from testkit.node import Node
from testkit.service import Handler, Service

# Only a test that has failed waits this long.
TIMEOUT = 60
# alice:wonderland
HTPASSWD = "alice:$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu\n"


class Received(NamedTuple):
    endpoint: str
    method: str
    path: str
    headers: http.client.HTTPMessage
    body: bytes


class Reply(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


received: list[Received] = []
# A service holds back the end of a stream until the client has read its start, which it cannot if a node buffers.
client_has_read = threading.Event()
# The same for an upload of more than this.
UPLOAD_START = 2_000_000
service_has_read = threading.Event()


class Recorder(Handler):
    protocol_version = "HTTP/1.1"

    def respond(self) -> None:
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(min(length, UPLOAD_START))
        if length > UPLOAD_START:
            service_has_read.set()
            body += self.rfile.read(length - UPLOAD_START)
        request = Received(self.server.endpoint, self.command, self.path, self.headers, body)
        received.append(request)
        self.server.behavior(self, request)

    do_GET = do_POST = respond

    def reply(self, status: int, headers: dict[str, str], start: list[bytes], end: bytes = b"") -> None:
        self.send_response(status)
        for name, value in {**headers, "transfer-encoding": "chunked"}.items():
            self.send_header(name, value)
        self.end_headers()
        for chunk in start:
            self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        if end:
            assert client_has_read.wait(TIMEOUT), "the client did not get the start of the response"
            self.wfile.write(b"%x\r\n%b\r\n" % (len(end), end))
        self.wfile.write(b"0\r\n\r\n")


Behavior = Callable[[Recorder, Received], None]


@contextlib.contextmanager
def request(port: int, path: str, headers: dict[str, str], body: Any = None) -> Iterator[http.client.HTTPResponse]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("POST" if body else "GET", path, body, {"x-piko-endpoint": "app", **headers})
        yield connection.getresponse()


def send(port: int, path: str, headers: dict[str, str] | None = None, body: Any = None) -> Reply:
    received.clear()
    with request(port, path, headers or {}, body) as response:
        return Reply(response.status, response.headers, response.read())


def tried() -> list[str]:
    return [attempt.endpoint for attempt in received]


@contextlib.contextmanager
def cluster(
    plugins: list[Any], proxy: dict[str, Any], endpoints: list[str], behavior: Behavior, port: int | None = None
) -> Iterator[int]:
    """Yield the proxy port of the node that has no agent, which is `port` if that is given.

    The other node's configuration stays behind in far.yaml.
    """
    Path("users").write_text(HTPASSWD)
    Path("piko.log").write_text("")
    if not Path("cluster.secret").exists():
        subprocess.run([PIKO, "cluster", "secret", "new", "cluster.secret"], check=True, capture_output=True)
    with contextlib.ExitStack() as stack:
        try:
            config = {"plugins": plugins, "proxy": proxy, "cluster": {"secret_file": "cluster.secret"}}
            far = Node(stack, PIKO)
            far.config_path = Path("far.yaml")
            far.start(config)
            near = Node(stack, PIKO)
            near.proxy_port = port or near.proxy_port
            near.start(config, f"--cluster.join={far.gossip}")
            listeners = []
            for endpoint in endpoints:
                service = stack.enter_context(Service(Recorder, endpoint=endpoint, behavior=behavior))
                listeners.append(f"{endpoint}/{service.addr}")
            far.agent(f"--endpoints={','.join(listeners)}")

            def are_routed() -> bool:
                nodes = json.loads(send(near.admin_port, "/status/cluster/nodes").body)
                return any(node["endpoints"] == len(endpoints) for node in nodes)

            wait_for("the endpoints at the other node", are_routed)
            yield near.proxy_port
        except BaseException:
            print(Path("piko.log").read_text()[-4000:], file=sys.stderr)
            raise
