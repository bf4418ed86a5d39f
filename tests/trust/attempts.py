"""The attempts to get in, by a client, an agent or another node, and their outcomes."""

import ssl
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from socket import socket
from typing import BinaryIO

from credentials import Token, TokenCookie
from fronts import Front, ProxyHeader, connect
from lab import Lab
from network import LOOPBACK, loopback_for
from servers import ID_HEADER, header, read_head, serve
from testkit import wait_for
from testkit.program import CheckError

Header = tuple[str, str | Token | TokenCookie]
WEBSOCKET: tuple[Header, ...] = (
    ("Connection", "Upgrade"),
    ("Upgrade", "websocket"),
    ("Sec-WebSocket-Version", "13"),
    ("Sec-WebSocket-Key", "dGhlIHNhbXBsZSBub25jZQ=="),
)
TCP_WEBSOCKET = (*WEBSOCKET, ("Sec-WebSocket-Protocol", "piko-tcp.v1"))
TCP_UPGRADES = (WEBSOCKET, TCP_WEBSOCKET, (("Connection", "Upgrade"), ("Upgrade", "piko-tcp")))
TCP_PATH = "/_piko/v1/tcp/"


@dataclass(frozen=True)
class Outcome:
    """What the sender of an attempt has observed."""

    attempt_id: str
    is_success: bool
    # Whether the node has turned the sender away, as opposed to failing or not understanding the attempt.
    is_refusal: bool
    summary: str


@dataclass(frozen=True)
class Request:
    """An HTTP/1.1 request on a new connection. Its headers go out exactly as they are written."""

    host: str
    path: str = "/"
    method: str = "GET"
    headers: tuple[Header, ...] = ()
    source: str = LOOPBACK
    front: Front | None = None
    proxy_header: ProxyHeader | None = None
    node: str = "a"
    port: str = "proxy"
    tls: bool = False
    # The client's certificate and key, as the path that `piko cert new` writes, without `.pem`.
    certificate: str | None = None

    def adding(self, *headers: Header) -> "Request":
        return replace(self, headers=(*self.headers, *headers))

    def __str__(self) -> str:
        route = f"from {self.source} to the {self.port} port of node {self.node}"
        route += f", through {self.front}" if self.front else ""
        route += f", over TLS with {self.certificate or 'no certificate'}" if self.tls else ""
        lines = [route, *([str(self.proxy_header)] if self.proxy_header else []), *self.head(str)]
        return "\n".join(lines)

    def head(self, render_token: Callable[[Token], str]) -> list[str]:
        lines = [f"{self.method} {self.path} HTTP/1.1", f"Host: {self.host}"]
        for name, value in self.headers:
            if isinstance(value, Token):
                lines.append(f"{name}: Bearer {render_token(value)}")
            elif isinstance(value, TokenCookie):
                lines.append(f"{name}: {value.name}={render_token(value.token)}")
            else:
                lines.append(f"{name}: {value}")
        return lines

    def perform(self, lab: Lab) -> Outcome:
        attempt_id = str(next(lab.ids))
        message = "\r\n".join([*self.head(lab.issue), f"{ID_HEADER}: {attempt_id}", "", ""]).encode()
        with ExitStack() as stack:
            try:
                connection = self.open(lab, stack)
                connection.sendall((self.proxy_header.encode() if self.proxy_header else b"") + message)
                stream = stack.enter_context(connection.makefile("rb"))
                head = read_head(stream)
            except (ssl.SSLError, ConnectionError):
                head = []
            if not head:
                # A node that requires a certificate refuses a client by closing the connection.
                return Outcome(attempt_id, False, self.tls, "the connection was closed")
            status = int(head[0].split()[1])
            if status == 101 and self.port == "proxy":
                exchange_id(connection, stream, attempt_id, header(head, "upgrade") == "websocket")
        summary = f"{status} {header(head, 'x-piko-error') or ''}".strip()
        return Outcome(attempt_id, status < 300, status in (401, 403), summary)

    def open(self, lab: Lab, stack: ExitStack) -> socket:
        port = lab.ports[self.node][self.port]
        if self.front:
            port = stack.enter_context(serve(partial(self.front.forward, port=port), loopback_for(self.source)))
        connection = stack.enter_context(connect(self.source, port))
        if not self.tls:
            return connection
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if self.certificate:
            context.load_cert_chain(lab.path(f"{self.certificate}.pem"), lab.path(f"{self.certificate}-key.pem"))
        name = self.host.partition(":")[0].rstrip(".").lower()
        return stack.enter_context(context.wrap_socket(connection, server_hostname=name))


def exchange_id(connection: socket, stream: BinaryIO, attempt_id: str, is_websocket: bool) -> None:
    """Send the ID to a TCP service, and wait for its response, which it sends after recording the ID."""
    line = f"{attempt_id}\n".encode()
    # This is the header of a binary frame whose mask is zero (RFC 6455, section 5.2).
    frame = bytes([0x82, 0x80 | len(line), 0, 0, 0, 0]) if is_websocket else b""
    connection.sendall(frame + line)
    stream.read(1)


@dataclass(frozen=True)
class Listen:
    """A real agent that tries to register one listener, and then leaves."""

    name: str
    token: Token | None
    tenant: str = ""
    hosts: tuple[str, ...] = ()

    def __str__(self) -> str:
        claim = f" and claims {', '.join(self.hosts)}" if self.hosts else ""
        return f"an agent of {self.tenant or 'the default tenant'} listens on {self.name}{claim}\ntoken: {self.token}"

    def perform(self, lab: Lab) -> Outcome:
        listener = lab.listener(self.name, hosts=self.hosts)
        agent, is_listening = lab.launch_agent([listener], self.token, self.tenant)
        agent.kill()
        summary = "the agent listens" if is_listening else agent.log().strip().rpartition("\n")[2]
        return Outcome(str(next(lab.ids)), is_listening, not is_listening, summary)


@dataclass(frozen=True)
class Join:
    """A second node that tries to join the cluster, and then leaves."""

    flags: tuple[str, ...]

    def __str__(self) -> str:
        return f"a node joins with {' '.join(self.flags)}"

    def perform(self, lab: Lab) -> Outcome:
        join = f"--cluster.join={lab.address('cluster.gossip')}"
        lab.launch_node(join, *self.flags, name="joiner")
        node = lab.nodes["joiner"]
        wait_for("the joining node", lambda: node.has_exited() or lab.passes("/ready", "joiner"), error=CheckError)
        has_joined = not node.has_exited()
        node.kill()
        summary = "the node has joined" if has_joined else node.log().strip().rpartition("\n")[2]
        return Outcome(str(next(lab.ids)), has_joined, not has_joined, summary)


Attempt = Request | Listen | Join
