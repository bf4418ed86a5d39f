"""A load balancer that runs an example in front of a cluster, with only the addresses changed."""

import contextlib
import os
import re
import socket
import sys
from pathlib import Path

from testkit import free_port, spawn, wait_for
from testkit.client import request
from testkit.program import ROOT

from .cluster import DEADLINE, Cluster
from .examples import ADMIN, AGENTS, CLIENTS, GRPC, PUBLIC, Example, find_program

# The state of a listening socket in /proc/net/tcp.
LISTEN = "0A"


class Balancer:
    """The processes of one example. They end when `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack, example: Example, cluster: Cluster) -> None:
        self.example = example
        self.cluster = cluster
        # The real port for each one in the files.
        self.ports = {port: free_port() for port in (CLIENTS, AGENTS, ADMIN, GRPC)}
        self.clients_url = f"http://{PUBLIC}:{self.ports[CLIENTS]}"
        self.agents_url = f"http://{PUBLIC}:{self.ports[AGENTS]}"

        scratch = cluster.piko.scratch
        texts = [self._with_real_addresses(example.read(ROOT / file)) for file in example.files]
        program = find_program(example.program)
        log = scratch / f"{example.program}.log"
        self._processes = [
            spawn(stack, log, program, *arguments, cwd=scratch, env=cluster.piko.environment())
            for arguments in example.prepare(scratch, *texts)
        ]
        expected = {(PUBLIC, self.ports[port]) for port in (CLIENTS, AGENTS, example.http2_port) if port}
        wait_for(f"{example.name} to listen", lambda: expected <= self.listening(), timeout=DEADLINE)
        # Traefik listens before it has its routes, and an agent exits on the 404 that it sends until then.
        wait_for(f"{example.name} to reach a node", self._reaches_a_node, timeout=DEADLINE)

    def listening(self) -> set[tuple[str, int]]:
        """Return every TCP address on which the processes listen, including those that the files do not name."""
        descriptors = set()
        for process in self._processes:
            assert process.poll() is None, f"{self.example.program} exited with {process.returncode}"
            for link in Path(f"/proc/{process.pid}/fd").iterdir():
                # A connection can close in the meantime.
                with contextlib.suppress(FileNotFoundError):
                    descriptors.add(os.readlink(link))
        return {address for inode, address in listening_sockets() if f"socket:[{inode}]" in descriptors}

    def _reaches_a_node(self) -> bool:
        return "x-piko-error" in request(f"{PUBLIC}:{self.ports[AGENTS]}", "GET", "/").headers

    def _with_real_addresses(self, text: str) -> str:
        def node_address(found: re.Match[str]) -> str:
            node = self.cluster.nodes[int(found["node"]) - 1]
            return f"127.0.0.1{found['separator']}{node[int(found['port'])]}"

        text = re.sub(r"piko-(?P<node>\d)(?P<separator>:|, port_value: )(?P<port>800\d)", node_address, text)
        return re.sub(r"\b800[0125]\b", lambda found: str(self.ports[int(found[0])]), text)


def listening_sockets() -> list[tuple[str, tuple[str, int]]]:
    """Return the inode and the address of each listening TCP socket, as proc_net(5) describes them."""
    sockets = []
    for family, table in ((socket.AF_INET, Path("/proc/net/tcp")), (socket.AF_INET6, Path("/proc/net/tcp6"))):
        if not table.exists():
            continue
        for line in table.read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] != LISTEN:
                continue
            host, port = fields[1].split(":")
            words = [int(word, 16).to_bytes(4, sys.byteorder) for word in re.findall(".{8}", host)]
            sockets.append((fields[9], (socket.inet_ntop(family, b"".join(words)), int(port, 16))))
    return sockets
