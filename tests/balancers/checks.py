"""What must hold behind every example."""

import hashlib
import json
import socket
from collections.abc import Callable, Iterator
from typing import Any

from testkit import free_port, wait_for
from testkit.client import request

from . import services, websocket
from .client import Client
from .cluster import CLIENT, DEADLINE, OFFICE
from .examples import ADMIN, AGENTS, CLIENTS, GRPC, PUBLIC
from .running import Balancer

# Services take the client's address, URL, identity or certificate from these.
FORWARDING_HEADERS = [
    "Forwarded",
    "X-Real-IP",
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Proto",
    "X-Forwarded-Port",
    "X-Forwarded-Prefix",
    "X-Forwarded-Path",
    "X-Forwarded-Uri",
    "X-Forwarded-Method",
    "X-Forwarded-Server",
    "X-Forwarded-Scheme",
    "X-Forwarded-Protocol",
    "X-Forwarded-Ssl",
    "X-Forwarded-User",
    "X-Forwarded-Email",
    "X-Forwarded-Groups",
    "X-Forwarded-Preferred-Username",
    "X-Forwarded-Access-Token",
    "X-Forwarded-Authorization",
    "X-Forwarded-Client-Cert",
    "X-Forwarded-Tls-Client-Cert",
    "X-Forwarded-Tls-Client-Cert-Info",
]
# Above NGINX's default limit for a body, and above curl's threshold for `Expect`.
UPLOAD = b"x" * 5_000_000


def plan(balancer: Balancer) -> Iterator[tuple[Callable[[Any], None], Any, str]]:
    """Yield each check with its argument and its name."""
    example = balancer.example
    clients = {"HTTP/1.1": Client(balancer, balancer.ports[CLIENTS], is_http2=False)}
    if example.http2_port:
        clients["HTTP/2"] = Client(balancer, balancer.ports[example.http2_port], is_http2=True)
    for version, client in clients.items():
        wait_for("the first response", lambda client=client: client.request("web")[0] == 200, timeout=DEADLINE)
        for check in HTTP_CHECKS:
            yield check, client, f"{example.name}, {version}: {check.__name__}"
    for check in OTHER_CHECKS:
        yield check, balancer, f"{example.name}: {check.__name__}"


def forgeries(client: Client) -> list[list[str]]:
    """Return the header lines of several requests, which all claim to come from the office."""
    names = list(FORWARDING_HEADERS)
    if client.balancer.example.removes_by_prefix:
        names.append("X-Forwarded-Anything")
    lines = [f"{name}: for={OFFICE}" if name == "Forwarded" else f"{name}: {OFFICE}" for name in names]
    # CGI gives a name with underscores the same variable as one with hyphens.
    with_underscores = [line.replace("-", "_") for line in lines]
    repeated = lines + [line.lower() for line in lines]
    return [lines, repeated, with_underscores]


def received_headers(client: Client, headers: list[str]) -> list[list[str]]:
    status, body = client.request("web", headers=headers)
    assert status == 200, (status, body)
    return json.loads(body)


def service_gets_the_url_and_address_of_the_client(client: Client) -> None:
    received = dict(received_headers(client, ["x-amz-meta-a_b: 1"]))
    expected = {
        "host": client.host("web"),
        "x-forwarded-host": client.host("web"),
        "x-forwarded-proto": "http",
        "x-forwarded-for": f"{CLIENT}, 127.0.0.1",
        "x-real-ip": CLIENT,
        "x-amz-meta-a_b": "1",
    }
    assert expected.items() <= received.items(), received


def forged_headers_do_not_reach_the_service(client: Client) -> None:
    for headers in forgeries(client):
        forged = [name for name, value in received_headers(client, headers) if OFFICE in value]
        assert not forged, forged


def forged_headers_do_not_change_ip_rules(client: Client) -> None:
    expected = {"office-only": 403, "client-denied": 403, "client-only": 200}
    for headers in [[], *forgeries(client)]:
        statuses = {endpoint: client.request(endpoint, headers=headers)[0] for endpoint in expected}
        assert statuses == expected, (statuses, headers[-1:])


def large_bodies_pass(client: Client) -> None:
    assert client.request("web", "/upload", body=UPLOAD) == (200, hashlib.sha256(UPLOAD).hexdigest().encode())
    assert client.request("web", "/download") == (200, services.DOWNLOAD)


def streams_are_not_buffered(client: Client) -> None:
    for path in ("/events", "/chunks"):
        with client.pending("web", path, "--max-time", str(DEADLINE)) as curl:
            assert curl.stdout.read(len(services.FIRST_EVENT)) == services.FIRST_EVENT, path


def write_of_a_client_that_left_does_not_run_after_an_outage(client: Client) -> None:
    balancer = client.balancer
    cluster = balancer.cluster
    endpoint = "outage-h2" if client.is_http2 else "outage"
    agent = cluster.publish_web(balancer.agents_url, endpoint)
    agent.terminate()
    agent.wait(DEADLINE)
    cluster.wait_until_idle()

    earlier = len(cluster.web.posts)
    with client.pending(endpoint, "/abandoned", "--data", "order"):
        wait_for("a node to hold the request", cluster.requests_in_flight, timeout=DEADLINE)
    cluster.wait_until_idle()

    cluster.publish_web(balancer.agents_url, endpoint)
    assert client.request(endpoint, "/next", body=b"order")[0] == 200
    assert cluster.web.posts[earlier:] == ["/next"], cluster.web.posts


def running_write_ends_when_its_client_leaves(client: Client) -> None:
    cluster = client.balancer.cluster
    earlier = len(cluster.web.posts)
    with client.pending("web", "/hold", "--data", "order"):
        wait_for("the service to get the request", lambda: cluster.web.posts[earlier:], timeout=DEADLINE)
    cluster.wait_until_idle()


def connection_header_does_not_hide_the_client(balancer: Balancer) -> None:
    """A proxy removes the headers that `Connection` names. Envoy refuses such a request instead."""
    client = Client(balancer, balancer.ports[CLIENTS], is_http2=False)
    headers = ["Connection: X-Forwarded-For, X-Real-IP"]
    assert client.request("client-denied", headers=headers)[0] in (400, 403)
    status, body = client.request("web", headers=headers)
    if status != 400:
        assert ["x-forwarded-for", f"{CLIENT}, 127.0.0.1"] in json.loads(body), body


def only_clients_and_agents_are_served_beyond_loopback(balancer: Balancer) -> None:
    allowed = {(PUBLIC, balancer.ports[port]) for port in (CLIENTS, AGENTS, GRPC)}
    if balancer.example.has_admin_port:
        allowed.add(("127.0.0.1", balancer.ports[ADMIN]))
    unexpected = balancer.listening() - allowed
    assert not unexpected, f"it also listens on {unexpected}; the ports are {balancer.ports}"


def admin_api_refuses_foreign_hosts(balancer: Balancer) -> None:
    """A page can reach even a loopback port under its own host name, by DNS rebinding."""
    for host, port in balancer.listening():
        if port == balancer.ports[GRPC]:
            continue
        is_admin = port == balancer.ports[ADMIN]
        own, foreign = [
            request(f"{host}:{port}", "GET", "/status/cluster/nodes", {"host": name}).status
            for name in ("localhost", "other.example")
        ]
        if is_admin:
            assert (own, foreign) == (200, 421), (own, foreign)
        else:
            assert 200 not in (own, foreign), (port, own, foreign)


def websocket_echoes(balancer: Balancer) -> None:
    handshake = (
        "GET /websocket HTTP/1.1\r\nHost: web.example.test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    )
    frames = [
        websocket.Frame(websocket.TEXT, b"hello"),
        websocket.Frame(websocket.BINARY, bytes(100_000)),
        websocket.Frame(websocket.CLOSE, b""),
    ]
    address = (PUBLIC, balancer.ports[CLIENTS])
    with socket.create_connection(address, DEADLINE) as connection, connection.makefile("rb") as stream:
        connection.sendall(handshake.encode())
        status = stream.readline()
        assert status.startswith(b"HTTP/1.1 101"), status
        while stream.readline().strip():
            pass
        for frame in frames:
            connection.sendall(websocket.encode_frame(frame, mask=b"mask"))
            assert websocket.read_frame(stream) == frame, frame.opcode


def start_forward(balancer: Balancer, protocol: str) -> tuple[str, int]:
    """Run `piko forward` through the load balancer, and return its local address."""
    port = free_port()
    arguments = ["forward", protocol, f"127.0.0.1:{port}", protocol, "--connect.url", balancer.clients_url]
    balancer.cluster.start(f"forward-{protocol}", *arguments)
    return "127.0.0.1", port


def tcp_echoes(balancer: Balancer) -> None:
    address = start_forward(balancer, "tcp")
    connection = wait_for("piko forward", lambda: socket.create_connection(address, DEADLINE), timeout=DEADLINE)
    with connection, connection.makefile("rb") as stream:
        for message in (b"hello", bytes(range(256)) * 100):
            connection.sendall(message)
            assert stream.read(len(message)) == message


def udp_echoes(balancer: Balancer) -> None:
    address = start_forward(balancer, "udp")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        # Datagrams are lost until `piko forward` listens, so each attempt sends another.
        client.settimeout(0.2)

        def exchange() -> bytes:
            client.sendto(b"hello", address)
            return client.recv(100)

        assert wait_for("a datagram", exchange, timeout=DEADLINE) == b"hello"


HTTP_CHECKS = [
    service_gets_the_url_and_address_of_the_client,
    forged_headers_do_not_reach_the_service,
    forged_headers_do_not_change_ip_rules,
    large_bodies_pass,
    streams_are_not_buffered,
    write_of_a_client_that_left_does_not_run_after_an_outage,
    running_write_ends_when_its_client_leaves,
]
OTHER_CHECKS = [
    connection_header_does_not_hide_the_client,
    only_clients_and_agents_are_served_beyond_loopback,
    admin_api_refuses_foreign_hosts,
    websocket_echoes,
    tcp_echoes,
    udp_echoes,
]
