"""A running deployment on loopback: two nodes, two agents and an HTTP service."""

import base64
import hmac
import http.server
import json
import socket
import subprocess
import threading
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import snapshot
import testkit
from snapshot import HERE
from testkit.client import Response, request
from testkit.program import TIMEOUT, CheckError, Program

LOOPBACK = "127.0.0.1"
ANY_PORT = f"{LOOPBACK}:0"
SECRET = "0123456789abcdef" * 2
# Round-trip times appear after the first ping, and a loaded machine must not end a tunnel.
TUNNEL = {"ping_interval": "500ms", "ping_timeout": "1m"}
wait_for = partial(testkit.wait_for, timeout=TIMEOUT, ignore=(ConnectionError,), error=CheckError)


def base64url(data: bytes) -> str:
    """Encode a part of a JWT."""
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def sign(claims: Mapping[str, Any], secret: str = SECRET) -> str:
    """Return a JWT, by default signed with the key of the nodes' admin ports."""
    parts = [{"alg": "HS256", "typ": "JWT"}, claims]
    payload = ".".join(base64url(json.dumps(part).encode()) for part in parts)
    return f"{payload}.{base64url(hmac.digest(secret.encode(), payload.encode(), 'sha256'))}"


def admin_token() -> str:
    """Return a JWT that the nodes' admin ports accept."""
    return sign({"exp": 99999999999})


@dataclass(frozen=True)
class Process:
    """A node or an agent that logs JSON to a file."""

    child: "subprocess.Popen[bytes]"
    log: Path

    def records(self) -> list[dict[str, Any]]:
        """Return the complete log records written so far."""
        lines = self.log.read_text(encoding="utf-8").split("\n")[:-1]
        return [json.loads(line) for line in lines if line.startswith("{")]

    def ensure_running(self) -> None:
        """Fail with the log if the process has exited."""
        if self.child.poll() is not None:
            raise CheckError(f"{self.log.stem} exited: {self.log.read_text(encoding='utf-8')}")


@dataclass(frozen=True)
class Node:
    """A node and its addresses."""

    process: Process
    id: str
    proxy: str
    upstream: str
    admin: str
    gossip: str

    def call(self, method: str, target: str) -> Response:
        """Send an authenticated request to the admin port."""
        return request(self.admin, method, target, {"authorization": f"Bearer {admin_token()}"})


@dataclass(frozen=True)
class Agent:
    """An agent and its addresses."""

    process: Process
    admin: str
    inspector: str


class _Service(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self) -> None:
        # Killing an agent resets its pooled connections.
        with suppress(ConnectionError):
            super().handle()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", "0")))
        self.send_response(200)
        self.send_header("content-type", "text/plain")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST

    def log_message(self, *_: Any) -> None:
        pass


def serve_http(
    stack: ExitStack, handler: type[http.server.BaseHTTPRequestHandler], addr: tuple[str, int] = (LOOPBACK, 0)
) -> str:
    """Start an HTTP server that ends when `stack` closes, and return its address."""
    server = stack.enter_context(http.server.ThreadingHTTPServer(addr, handler))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    return f"{addr[0]}:{server.server_port}"


def reserve_addr(stack: ExitStack, addr: tuple[str, int] = (LOOPBACK, 0)) -> str:
    """Return a loopback address that nothing else will be given."""
    # A bound socket that does not listen refuses connections and keeps the port from being
    # allocated again, while a child that also sets SO_REUSEADDR can still listen on it.
    reservation = stack.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(addr)
    return f"{addr[0]}:{reservation.getsockname()[1]}"


def write_config(piko: Program, name: str, config: dict[str, Any]) -> str:
    """Write the configuration file of a process, and return its path."""
    return piko.write(f"{name}.yaml", json.dumps({**config, "log": {"format": "json"}}))


def spawn(piko: Program, stack: ExitStack, name: str, command: list[str], config: dict[str, Any]) -> Process:
    """Start a node or an agent that ends when `stack` closes."""
    file = write_config(piko, name, config)
    log = piko.scratch / f"{name}.log"
    # A restarted node must not be found at the addresses in its previous log.
    log.write_bytes(b"")
    arguments = [piko.binary, *command, f"--config.path={file}"]
    return Process(testkit.spawn(stack, log, *arguments, cwd=piko.scratch, env=piko.environment()), log)


def node_config() -> dict[str, Any]:
    """Return the settings of a node on free ports."""
    return {
        "proxy": {"bind_addr": ANY_PORT},
        "upstream": {"bind_addr": ANY_PORT},
        "admin": {"bind_addr": ANY_PORT, "auth": {"hmac_secret_key": SECRET}},
        "cluster": {"gossip": {"bind_addr": ANY_PORT}, "peer": {"bind_addr": ANY_PORT}},
    }


def start_node(piko: Program, stack: ExitStack, name: str, config: dict[str, Any]) -> Node:
    """Start a node that ends when `stack` closes, and wait until it is ready."""
    process = spawn(piko, stack, name, ["server"], config)

    def started() -> dict[str, Any] | None:
        process.ensure_running()
        return next((record for record in process.records() if "gossip.addr" in record), None)

    record = wait_for(f"{name} to start", started)
    addrs = (record[f"{port}.addr"] for port in ("proxy", "upstream", "admin", "gossip"))
    node = Node(process, record["node.id"], *addrs)
    wait_for(f"{name} to be ready", lambda: node.call("GET", "/ready").status == 200)
    return node


class Deployment:
    """The processes, which end when `stack` closes.

    `node` and `agent` log every recorded access log field; `peer` and `peer_agent` log the defaults.
    """

    def __init__(self, piko: Program, stack: ExitStack) -> None:
        self.piko = piko
        self._stack = stack
        self.closed_addr = reserve_addr(self._stack)
        service = serve_http(stack, _Service)
        piko.output("cert", "new", "node")

        plugin = {
            "name": "keys",
            "path": str(HERE / "releases/f304093/plugins/api-key.wasm"),
            "endpoints": ["private"],
            "config": {"keys": [{"key": "secret", "tenant": "acme"}]},
            "timeout": "10s",
        }
        self.node = self._start_node("node", _access_log("node"), [], [plugin])
        self.peer = self._start_node("peer", {}, [self.node.gossip], [])
        listeners = [
            {"endpoint_id": "web", "addr": service},
            {"endpoint_id": "*.preview", "addr": service},
            {"endpoint_id": "down", "addr": self.closed_addr},
            {"endpoint_id": "flaky", "addr": self.closed_addr},
            {"endpoint_id": "database", "addr": service, "protocol": "tcp"},
        ]
        self.agent = self._start_agent("agent", self.node, _access_log("agent"), listeners)
        listeners = [
            {"endpoint_id": "other", "addr": service},
            {"endpoint_id": "failing", "addr": self.closed_addr},
            # The last upstream of an endpoint is never ejected.
            {"endpoint_id": "flaky", "addr": service},
        ]
        self.peer_agent = self._start_agent("peer-agent", self.peer, {}, listeners)

    def _start_node(
        self, name: str, access_log: dict[str, Any], join: list[str], plugins: list[dict[str, Any]]
    ) -> Node:
        tls = {"cert": "certs/node.pem", "key": "certs/node-key.pem"}
        config = {
            "proxy": {"bind_addr": ANY_PORT, "access_log": access_log, "endpoint_grace": "0s"},
            "upstream": {"bind_addr": ANY_PORT, "tls": tls},
            "admin": {"bind_addr": ANY_PORT, "auth": {"hmac_secret_key": SECRET}},
            "cluster": {
                "join": join,
                "secret": SECRET,
                "gossip": {"bind_addr": ANY_PORT},
                "peer": {"bind_addr": ANY_PORT},
            },
            # An ejection outlasts the test, so that the admin routes show it.
            "health": {"base_time": "10m", "max_time": "10m"},
            "plugins": plugins,
            "tunnel": TUNNEL,
        }
        return start_node(self.piko, self._stack, name, config)

    def _start_agent(self, name: str, node: Node, access_log: dict[str, Any], listeners: list[dict[str, str]]) -> Agent:
        admin, inspector = reserve_addr(self._stack), reserve_addr(self._stack)
        config = {
            "listeners": listeners,
            "connect": {"url": f"https://{node.upstream}", "tls": {"root_cas": "certs/ca.pem"}, "tunnels": 1},
            "server": {"enabled": True, "bind_addr": admin},
            "inspect": {"bind_addr": inspector, "nodes": True},
            "access_log": access_log,
            "tunnel": TUNNEL,
        }
        process = spawn(self.piko, self._stack, name, ["agent", "start"], config)

        def ready() -> bool:
            process.ensure_running()
            return request(admin, "GET", "/ready").status == 200

        wait_for(f"{name} to connect", ready)
        return Agent(process, admin, inspector)


def _access_log(role: str) -> dict[str, Any]:
    prefix = f"{role} selectable "
    return {"fields": [item.removeprefix(prefix) for item in snapshot.read("access-log") if item.startswith(prefix)]}
