"""Ports for servers that bind them later."""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

# Browsers refuse port 10080, tests/compat needs 10400, and the Rust tests allocate from 12000.
FIRST, BLOCK = 10_500, 50


def _allocate() -> Iterator[int]:
    low, high = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    ports = [port for port in range(FIRST, 65_536) if not low <= port <= high]
    with ExitStack() as locks:
        for index in range(0, len(ports), BLOCK):
            # A process owns a block for as long as it keeps the first port bound.
            with suppress(OSError):
                locks.enter_context(socket.socket()).bind(("127.0.0.1", ports[index]))
                yield from filter(_is_free, ports[index + 1 : index + BLOCK])
    raise RuntimeError(f"no free port from {FIRST} outside the ephemeral range: narrow net.ipv4.ip_local_port_range")


def _is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(OSError):
        tcp.bind(("", port))
        udp.bind(("", port))
        return True
    return False


_PORTS = _allocate()


def free_port() -> int:
    """Return a TCP and UDP port that neither an outgoing connection nor another suite will get. Not thread-safe."""
    return next(_PORTS)
