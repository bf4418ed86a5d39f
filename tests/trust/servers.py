"""The servers around the nodes: services that record what reaches them, and a source of documents."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from network import LOOPBACK, is_ipv6

# Each attempt has an ID. It is in this header of a request, or it is the first line of a TCP connection.
ID_HEADER = "attempt-id"
Handler = Callable[[socket.socket], None]


@contextmanager
def serve(handle: Handler, host: str = LOOPBACK) -> Iterator[int]:
    """Pass each connection to `handle` in a thread of its own, and yield the port."""

    def run(connection: socket.socket) -> None:
        with connection, suppress(OSError):
            handle(connection)

    def accept() -> None:
        with suppress(OSError):
            while True:
                connection, _ = listener.accept()
                threading.Thread(target=run, args=[connection], daemon=True).start()

    with socket.create_server((host, 0), family=socket.AF_INET6 if is_ipv6(host) else socket.AF_INET) as listener:
        thread = threading.Thread(target=accept, daemon=True)
        thread.start()
        try:
            yield listener.getsockname()[1]
        finally:
            # Closing the socket would not interrupt `accept`.
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def read_head(stream: BinaryIO) -> list[str]:
    """Return the start line and the header lines of an HTTP message, or nothing at the end of the stream."""
    lines = []
    while line := stream.readline().rstrip(b"\r\n"):
        lines.append(line.decode("latin-1"))
    return lines


def header(head: list[str], name: str) -> str | None:
    """Return the first value of a header, whose name must be in lowercase."""
    fields = (line.partition(":") for line in head[1:])
    return next((value.strip() for key, _, value in fields if key.lower() == name), None)


def respond(connection: socket.socket, body: str, status: str = "200 OK") -> None:
    connection.sendall(f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\nConnection: close\r\n\r\n{body}".encode())


def http_service(record: Callable[[str], None]) -> Handler:
    """Record the ID of each request before responding to it."""

    def handle(connection: socket.socket) -> None:
        with connection.makefile("rb") as stream:
            head = read_head(stream)
        if attempt_id := header(head, ID_HEADER):
            record(attempt_id)
        respond(connection, "served")

    return handle


def tcp_service(record: Callable[[str], None]) -> Handler:
    """Record the ID of each connection before responding to it."""

    def handle(connection: socket.socket) -> None:
        with connection.makefile("rb") as stream:
            record(stream.readline().decode("latin-1").strip())
        connection.sendall(b"served")

    return handle


class Source:
    """A handler that serves one document, such as a provider's key set. It is down while the document is None."""

    def __init__(self, document: str):
        self.document: str | None = document

    def __call__(self, connection: socket.socket) -> None:
        with connection.makefile("rb") as stream:
            read_head(stream)
        if self.document is None:
            respond(connection, "", "503 Service Unavailable")
        else:
            respond(connection, self.document)
