"""Piko, NGINX and HAProxy with the same number of hops, and TLS 1.3 on all but the one to the service."""

import secrets
import ssl
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPSConnection
from pathlib import Path

from parts import Node, agent, children, free_port, wait_for

from production.services import Process, haproxy, key_pair, nginx, services

HOST = "app.bench.test"
Settings = Mapping[str, object]

#: What a node adds to each request and response, in the syntax of the two peers. Only their first hop adds it.
NGINX_HEADERS = """
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for; proxy_set_header X-Forwarded-Proto $scheme;
    proxy_set_header X-Forwarded-Host $http_host; proxy_set_header X-Forwarded-Port $server_port;
    proxy_set_header Forwarded 'for=$remote_addr;host="$http_host";proto=$scheme';
    proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Request-ID $request_id;
    add_header X-Request-ID $request_id;"""
HAPROXY_HEADERS = [
    "option forwardfor",
    "unique-id-format %[uuid()]",
    "http-request set-header X-Forwarded-Proto https",
    "http-request set-header X-Forwarded-Host %[req.hdr(host)]",
    "http-request set-header X-Forwarded-Port %[dst_port]",
    """http-request set-header Forwarded 'for=%[src];host="%[req.hdr(host)]";proto=https'""",
    "http-request set-header X-Real-IP %[src]",
    "http-request set-header X-Request-ID %[unique-id]",
    "http-response set-header X-Request-ID %[unique-id]",
]


def client_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


@dataclass(frozen=True)
class Chain:
    system: str
    port: int
    #: The processes whose CPU time counts.
    processes: list[Process]

    def get(self, path: str, headers: Mapping[str, str] = {}) -> tuple[int, bytes]:
        with closing(HTTPSConnection("127.0.0.1", self.port, timeout=10, context=client_context())) as connection:
            connection.request("GET", path, headers={"Host": HOST, **headers})
            response = connection.getresponse()
            return response.status, response.read()


@contextmanager
def scope() -> Iterator[None]:
    """Stop what is started within, gracefully: an instrumented binary writes its profile when it exits."""
    services()
    before = len(children)
    yield
    while len(children) > before:
        children[-1].terminate()
        children[-1].wait(60)
        children.pop()


def piko(
    hops: int = 2,
    key: str = "ec",
    proxy: Mapping[str, object] = {},
    more: Mapping[str, object] = {},
    flags: tuple[str, ...] = (),
    binary: Path | None = None,
) -> Chain:
    """With three hops, clients enter at a node without the tunnel. `flags` are the agent's."""
    config = {
        "proxy": {"tls": key_pair(key), **proxy},
        "upstream": {"tls": key_pair()},
        "cluster": {"secret": secrets.token_hex(32)},
        "grace_period": "1s",
        **more,
    }
    name = secrets.token_hex(4)
    nodes = [Node(f"node-{name}", config=config, binary=binary)]
    listeners = [f"{endpoint}/127.0.0.1:{port}" for endpoint, port in services().items()]
    flags += (f"--connect.tls.root-cas={key_pair()['cert']}", "--connect.tunnels=1", "--grace-period=1s")
    behind = agent(f"agent-{name}", nodes[0].upstream, *listeners, flags=flags, scheme="https", binary=binary)
    wait_for("the agent listens", lambda: nodes[0].tunnels() >= len(listeners))
    if hops > 2:
        nodes.append(Node(f"relay-{name}", join=nodes[0], config=config, binary=binary))
    chain = Chain("Piko", nodes[-1].proxy, [*(node.process for node in nodes), behind])
    wait_for("the endpoint is routed", lambda: chain.get("/1k")[0] < 500)
    return chain


def nginx_hops(hops: int = 2, key: str = "ec", gzip_level: int = 0, *, adds_headers: bool = True) -> Chain:
    inner = nginx_hops(hops - 1, adds_headers=False) if hops > 1 else None
    port = free_port()
    pools = routes = ""
    for name, service in services().items():
        server = f"127.0.0.1:{inner.port if inner else service}"
        pools += f"upstream {name} {{ server {server}; keepalive 512; keepalive_requests 100000000; }}"
        routes += f"location /{name.removeprefix('app')} {{ proxy_pass {'https' if inner else 'http'}://{name}; }}"
    http = f"""{pools}
  server {{
    listen 127.0.0.1:{port} ssl http2 reuseport; ssl_protocols TLSv1.3; proxy_ssl_protocols TLSv1.3;
    ssl_certificate {key_pair(key)["cert"]}; ssl_certificate_key {key_pair(key)["key"]};
    proxy_http_version 1.1; proxy_set_header Connection ""; proxy_buffering off; proxy_request_buffering off;
    proxy_buffer_size 64k; proxy_buffers 4 64k; client_body_buffer_size 64k;
    {NGINX_HEADERS if adds_headers else ""}
    {f"gzip on; gzip_comp_level {gzip_level};" if gzip_level else ""} {routes}
  }}"""
    return Chain("NGINX", port, nginx(port, http, workers=2) + (inner.processes if inner else []))


def haproxy_hops(hops: int = 2, key: str = "ec", *, adds_headers: bool = True) -> Chain:
    inner = haproxy_hops(hops - 1, adds_headers=False) if hops > 1 else None
    # h2load needs a reason phrase.
    lines = ["http-reuse always", "http-response set-status 200 reason OK if { status 200 }"]
    if adds_headers:
        lines += HAPROXY_HEADERS
    if inner:
        lines.append(f"server next 127.0.0.1:{inner.port} ssl verify none alpn h2")
    else:
        lines += [f"use-server {name} if {{ path /{name} }}" for name in services() if name != "app"]
        lines += [f"server {name} 127.0.0.1:{port} weight {int(name == 'app')}" for name, port in services().items()]
    bind = f"ssl crt {key_pair(key)['cert']} alpn h2,http/1.1"
    port, process = haproxy("\n  ".join(lines), "tune.h2.initial-window-size 1048576", bind)
    return Chain("HAProxy", port, [process, *(inner.processes if inner else [])])
