"""The intermediaries in front of a node: a TCP relay, an HTTP proxy, and a load balancer with the PROXY protocol."""

import enum
import select
import socket
import struct
from dataclasses import dataclass
from ipaddress import ip_address

from network import is_ipv6, loopback_for
from servers import read_head
from testkit.program import TIMEOUT

PROXY_V2_SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"


@dataclass(frozen=True)
class ProxyHeader:
    """A header of the PROXY protocol, which names the client."""

    version: int
    client: str

    def __str__(self) -> str:
        return f"(a PROXY header of version {self.version} for {self.client})"

    def encode(self) -> bytes:
        server = loopback_for(self.client)
        if self.version == 1:
            return f"PROXY TCP{6 if is_ipv6(server) else 4} {self.client} {server} 40000 8000\r\n".encode()
        addresses = ip_address(self.client).packed + ip_address(server).packed + struct.pack("!HH", 40000, 8000)
        family = 0x21 if is_ipv6(server) else 0x11
        return PROXY_V2_SIGNATURE + struct.pack("!BBH", 0x21, family, len(addresses)) + addresses


class Kind(enum.Enum):
    RELAY = "a TCP relay"
    MERGING = "a proxy that appends to the value of X-Forwarded-For"
    ADDING = "a proxy that appends a line with X-Forwarded-For"
    PROXY_V1 = "a load balancer with version 1 of the PROXY protocol"
    PROXY_V2 = "a load balancer with version 2 of the PROXY protocol"


@dataclass(frozen=True)
class Front:
    """An intermediary that connects to a node from `address`. It removes nothing that the client has sent."""

    kind: Kind
    address: str

    def __str__(self) -> str:
        return f"{self.kind.value}, at {self.address}"

    def forward(self, client: socket.socket, port: int) -> None:
        """Serve one connection, until either side closes it."""
        with connect(self.address, port) as node:
            node.sendall(self.first_bytes(client))
            other = {client: node, node: client}
            while ready := select.select([client, node], [], [], TIMEOUT)[0]:
                data = ready[0].recv(65536)
                if not data:
                    return
                other[ready[0]].sendall(data)

    def first_bytes(self, client: socket.socket) -> bytes:
        peer = client.getpeername()[0]
        if self.kind is Kind.RELAY:
            return b""
        if self.kind in (Kind.PROXY_V1, Kind.PROXY_V2):
            return ProxyHeader(1 if self.kind is Kind.PROXY_V1 else 2, peer).encode()
        with client.makefile("rb", buffering=0) as stream:
            head = read_head(stream)
        chain = []
        if self.kind is Kind.MERGING:
            lines = [line for line in head if line.lower().startswith("x-forwarded-for:")]
            chain = [line.partition(":")[2].strip() for line in lines]
            head = [line for line in head if line not in lines]
        head.append("X-Forwarded-For: " + ", ".join([*chain, peer]))
        return "\r\n".join([*head, "", ""]).encode("latin-1")


def connect(source: str, port: int) -> socket.socket:
    """Connect from the address `source` to a port of this machine."""
    return socket.create_connection((loopback_for(source), port), TIMEOUT, (source, 0))
