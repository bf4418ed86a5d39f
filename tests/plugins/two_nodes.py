"""Two nodes, an agent and services that record their requests, for the tests of the cookbook's examples."""

import contextlib
import http.client
import http.server
import json
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from harness import PIKO, equal
from testkit import free_port, spawn, wait_for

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


class Service(http.server.BaseHTTPRequestHandler):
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

    def handle(self) -> None:
        # The node closes the connection of a response that it discards.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_: object) -> None:
        pass


Behavior = Callable[[Service, Received], None]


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


def start_node(stack: contextlib.ExitStack, name: str, config: dict[str, Any], port: int | None) -> dict[str, int]:
    ports = {section: free_port() for section in ("upstream", "admin", "gossip", "peer")}
    ports["proxy"] = port or free_port()
    bind = {section: {"bind_addr": f"127.0.0.1:{port}"} for section, port in ports.items()}
    config = config | {section: config.get(section, {}) | bind[section] for section in ("proxy", "upstream", "admin")}
    config["cluster"] = config.get("cluster", {}) | {section: bind[section] for section in ("gossip", "peer")}
    Path(f"{name}.yaml").write_text(json.dumps(config))
    node = spawn(stack, "piko.log", PIKO, "server", f"--config.path={name}.yaml")
    wait_for(name, lambda: node.poll() or send(ports["admin"], "/ready").status == 200, timeout=600)
    equal(node.poll(), None)
    return ports


@contextlib.contextmanager
def cluster(
    plugins: list[Any], proxy: dict[str, Any], endpoints: list[str], behavior: Behavior, port: int | None = None
) -> Iterator[int]:
    """Yield the proxy port of the node that has no agent, which is `port` if that is given."""
    Path("users").write_text(HTPASSWD)
    Path("piko.log").write_text("")
    if not Path("cluster.secret").exists():
        subprocess.run([PIKO, "cluster", "secret", "new", "cluster.secret"], check=True, capture_output=True)
    with contextlib.ExitStack() as stack:
        try:
            config = {"plugins": plugins, "proxy": proxy, "cluster": {"secret_file": "cluster.secret"}}
            far = start_node(stack, "far", config, None)
            config["cluster"]["join"] = [f"127.0.0.1:{far['gossip']}"]
            near = start_node(stack, "near", config, port)
            listeners = []
            for endpoint in endpoints:
                server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Service))
                server.endpoint, server.behavior = endpoint, behavior
                threading.Thread(target=server.serve_forever, daemon=True).start()
                stack.callback(server.shutdown)
                listeners.append(f"{endpoint}/127.0.0.1:{server.server_port}")
            url = f"--connect.url=http://127.0.0.1:{far['upstream']}"
            spawn(stack, "piko.log", PIKO, "agent", f"--endpoints={','.join(listeners)}", url)

            def are_routed() -> bool:
                nodes = json.loads(send(near["admin"], "/status/cluster/nodes").body)
                return any(node["endpoints"] == len(endpoints) for node in nodes)

            wait_for("the endpoints at the other node", are_routed)
            yield near["proxy"]
        except BaseException:
            print(Path("piko.log").read_text()[-4000:], file=sys.stderr)
            raise
