"""Load at a fixed request rate, free of coordinated omission."""

import re
import select
import socket
import ssl
import time
from collections import deque
from statistics import quantiles

from results import Sample
from workloads import Target, certificate

TIMEOUT_SECONDS = 10


class Connection:
    """A keep-alive connection with at most one request in flight."""

    def __init__(self, target: Target) -> None:
        self.socket = socket.create_connection(("127.0.0.1", target.port), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if target.workload.realistic:
            context = ssl.create_default_context(cafile=certificate()[0])
            self.socket = context.wrap_socket(self.socket, server_hostname=target.hosts[0])
        self.socket.setblocking(False)
        self.body_bytes = target.workload.body_bytes
        self.received = b""

    def fileno(self) -> int:
        return self.socket.fileno()

    def receive(self) -> bool | None:
        """Return whether the response is the service's, or None while it is incomplete."""
        try:
            # Larger than a TLS record, so that nothing stays buffered where `select` cannot see it.
            data = self.socket.recv(1 << 16)
        except ssl.SSLWantReadError:
            return None
        if not data:
            raise ConnectionError("closed before the response was complete")
        self.received += data
        head, end, body = self.received.partition(b"\r\n\r\n")
        if not end:
            return None
        length = re.search(rb"(?i)\r\ncontent-length: *(\d+)", head)
        if not length:
            raise ConnectionError("response without Content-Length")
        if len(body) < int(length[1]):
            return None
        self.received = b""
        return head.startswith(b"HTTP/1.1 200") and len(body) == self.body_bytes


def send_at_rate(target: Target, connections: int, rate: float, count: int, warm_up: int = 0) -> Sample:
    """Send `warm_up` and then `count` requests, evenly spaced, and report on the latter.

    Latency starts when a request is due, not when it is sent, so it includes any wait for a free connection.
    """
    requests = [target.workload.request(host).encode() for host in target.hosts]
    idle = deque(Connection(target) for _ in range(connections))
    in_flight: dict[Connection, int] = {}
    latencies: list[float] = []
    sent, total, began = 0, warm_up + count, time.perf_counter()
    try:
        while sent < total or in_flight:
            timeout: float = TIMEOUT_SECONDS
            if idle and sent < total:
                timeout = began + sent / rate - time.perf_counter()
                if timeout <= 0:
                    connection = idle.popleft()
                    in_flight[connection] = sent
                    connection.socket.sendall(requests[sent % len(requests)])
                    sent += 1
                    continue
            # Unlike poll and epoll, select has a timeout in microseconds.
            ready = select.select(list(in_flight), [], [], timeout)[0]
            if not ready and timeout == TIMEOUT_SECONDS:
                raise TimeoutError(f"no response within {TIMEOUT_SECONDS} s")
            for connection in ready:
                if (succeeded := connection.receive()) is None:
                    continue
                number = in_flight.pop(connection)
                idle.append(connection)
                if succeeded and number >= warm_up:
                    latencies.append((time.perf_counter() - began - number / rate) * 1e6)
        seconds = time.perf_counter() - began - (warm_up - 1) / rate
    finally:
        for connection in (*idle, *in_flight):
            connection.socket.close()
    done = len(latencies)
    cuts = quantiles(latencies, n=100, method="inclusive") if done > 1 else [0.0] * 99
    return Sample(requests=done, failed=count - done, rate=done / seconds, p50=cuts[49], p99=cuts[98], cpu=0)
