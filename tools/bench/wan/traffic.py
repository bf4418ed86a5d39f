"""The services on the remote host, and their clients."""

import http.client
import os
import random
import socket
import threading
import time
from collections.abc import Callable
from functools import partial
from statistics import median

from workloads import DOMAIN

Address = tuple[str, int]
HTTP_PORT, ECHO_PORT = 4000, 4001
HOST = f"app.{DOMAIN}"
BLOCK = os.urandom(1 << 16)
#: More bytes than any scenario can transfer.
ENDLESS = 1 << 29
#: As long as a keystroke in ssh, and also a WebSocket frame.
KEYSTROKE = b"\x82\x9e".ljust(36, b"\0")
#: In seconds. After an outage, TCP's next retransmission can be two minutes away.
TIMEOUT = 200
UPGRADE = ("Connection: Upgrade", "Upgrade: websocket")
#: The example of RFC 6455, section 1.3.
WEBSOCKET_KEY, WEBSOCKET_ACCEPT = "dGhlIHNhbXBsZSBub25jZQ==", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="


class Task(threading.Thread):
    """A started thread that records a network error."""

    def __init__(self, work: Callable[[], object]) -> None:
        super().__init__(daemon=True)
        self.work = work
        self.error: Exception | None = None
        self.start()

    def run(self) -> None:
        try:
            self.work()
        except (OSError, http.client.HTTPException) as error:
            self.error = error

    def succeeds(self, deadline: float) -> bool:
        self.join(deadline - time.monotonic())
        return not self.is_alive() and not self.error


def send_head(connection: socket.socket, *lines: str, body: bytes = b"") -> None:
    connection.sendall("\r\n".join([*lines, "", ""]).encode() + body)


def send_message(connection: socket.socket, size: int, *lines: str) -> None:
    send_head(connection, *lines, f"Content-Length: {size}", body=BLOCK[:size])
    for offset in range(len(BLOCK), size, len(BLOCK)):
        connection.sendall(BLOCK[: size - offset])


class Meter:
    """A count of the body bytes that have reached their receiver."""

    def __init__(self) -> None:
        self.bytes = 0

    def drain(self, read: Callable[[int], bytes], size: int) -> None:
        while size:
            count = len(read(min(size, len(BLOCK))))
            if not count:
                raise ConnectionError("truncated body")
            self.bytes += count
            size -= count


class Services:
    """A TCP echo, and an HTTP server that responds to `/N` with N bytes and echoes after an upgrade."""

    def __init__(self) -> None:
        self.uploads = Meter()
        for port, serve in ((HTTP_PORT, self.serve_http), (ECHO_PORT, self.serve_echo)):
            listener = socket.create_server(("", port), backlog=1024)
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            Task(partial(self.accept, listener, serve))

    def accept(self, listener: socket.socket, serve: Callable[[socket.socket], None]) -> None:
        while True:
            Task(partial(serve, listener.accept()[0]))

    def serve_echo(self, connection: socket.socket) -> None:
        with connection:
            while data := connection.recv(4096):
                connection.sendall(data)

    def serve_http(self, connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as reader:
            while request_line := reader.readline():
                headers = http.client.parse_headers(reader)
                if "Upgrade" in headers:
                    accept = f"Sec-WebSocket-Accept: {WEBSOCKET_ACCEPT}"
                    send_head(connection, "HTTP/1.1 101 Switching Protocols", *UPGRADE, accept)
                    return self.serve_echo(connection)
                self.uploads.drain(reader.read1, int(headers.get("Content-Length", 0)))
                send_message(connection, int(request_line.split()[1][1:] or 0), "HTTP/1.1 200 OK")


def connect(address: Address, timeout: float = TIMEOUT) -> socket.socket:
    connection = socket.create_connection(address, timeout)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def read_response(connection: socket.socket, status: int = 200) -> http.client.HTTPResponse:
    response = http.client.HTTPResponse(connection)
    response.begin()
    if response.status != status:
        raise ConnectionError(f"status {response.status} {response.getheader('x-piko-error', '')}")
    return response


def get(connection: socket.socket, size: int = 200, meter: Meter | None = None) -> None:
    send_head(connection, f"GET /{size} HTTP/1.1", f"Host: {HOST}")
    with read_response(connection) as response:
        (meter or Meter()).drain(response.read1, size)


def post(connection: socket.socket, size: int) -> None:
    send_message(connection, size, "POST / HTTP/1.1", f"Host: {HOST}")
    read_response(connection).close()


def keystroke(connection: socket.socket) -> None:
    connection.sendall(KEYSTROKE)
    with connection.makefile("rb") as reader:
        if reader.read(len(KEYSTROKE)) != KEYSTROKE:
            raise ConnectionError("no echo")


def open_websocket(address: Address) -> socket.socket:
    connection = connect(address)
    handshake = ("Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {WEBSOCKET_KEY}")
    send_head(connection, "GET / HTTP/1.1", f"Host: {HOST}", *UPGRADE, *handshake)
    read_response(connection, 101).close()
    return connection


def time_to_success(address: Address, exchange: Callable[[socket.socket], None], limit: float) -> float:
    """Return the seconds until an exchange on a new connection succeeds, or infinity. Attempts overlap."""
    began, succeeded = time.monotonic(), threading.Event()

    def attempt() -> None:
        with connect(address, 5) as connection:
            exchange(connection)
        succeeded.set()

    while time.monotonic() - began < limit:
        Task(attempt)
        if succeeded.wait(0.25):
            return time.monotonic() - began
    return float("inf")


class Probe:
    """An exchange that is repeated on one connection, at random intervals."""

    def __init__(self, address: Address, exchange: Callable[[socket.socket], None]) -> None:
        self.latencies: list[float] = []
        self.sent = time.monotonic()
        connection = connect(address)
        exchange(connection)
        self.task = Task(partial(self.repeat, connection, exchange))

    def repeat(self, connection: socket.socket, exchange: Callable[[socket.socket], None]) -> None:
        while True:
            self.sent = time.monotonic()
            exchange(connection)
            self.latencies.append(time.monotonic() - self.sent)
            time.sleep(random.uniform(0, 0.2))

    def p95_ms(self) -> float:
        latencies = sorted(self.latencies or [time.monotonic() - self.sent])
        return 1e3 * latencies[len(latencies) * 95 // 100]

    def median_ms(self) -> float:
        return 1e3 * median(self.latencies or [time.monotonic() - self.sent])
