"""Three nodes, and the agents that publish the test services."""

import contextlib
import json
import re
import subprocess

from testkit import free_port, spawn, wait_for
from testkit.client import Response, request
from testkit.program import Program

from . import services
from .examples import ADMIN, AGENTS, CLIENTS

# An upper bound for any wait, far above what a loaded machine needs.
DEADLINE = 60
# The address that clients connect from. The load balancer connects from 127.0.0.1.
CLIENT = "127.0.0.9"
# An address that clients claim to have.
OFFICE = "203.0.113.7"

# `trusted_proxies` keeps its default, which includes CLIENT. A load balancer that only appends to a client's
# X-Forwarded-For therefore fails the checks, as it would for a client on a private network.
PROXY = {
    # A node that has just started would wait the whole grace for the endpoint that any other host names.
    "domains": ["example.test"],
    # No timeout may end a request in place of the client's close.
    "endpoint_grace": "10m",
    "timeout": "10m",
    "endpoints": {
        "office-only": {"access": {"allow_ips": [OFFICE]}},
        "client-only": {"access": {"allow_ips": [CLIENT]}},
        "client-denied": {"access": {"deny_ips": [CLIENT]}},
    },
}


class Cluster:
    """The processes and services behind a load balancer. They end when `stack` closes."""

    def __init__(self, stack: contextlib.ExitStack, piko: Program) -> None:
        self.piko = piko
        self._stack = stack
        self.web = stack.enter_context(services.serving(services.WebServer()))
        # For each node, the real port for each one in the example files.
        self.nodes = [{port: free_port() for port in (CLIENTS, AGENTS, ADMIN)} for _ in range(3)]
        gossip = [f"127.0.0.1:{free_port()}" for _ in self.nodes]
        for index, ports in enumerate(self.nodes):
            config = {
                "proxy": {"bind_addr": f"127.0.0.1:{ports[CLIENTS]}", **PROXY},
                "upstream": {"bind_addr": f"127.0.0.1:{ports[AGENTS]}"},
                "admin": {"bind_addr": f"127.0.0.1:{ports[ADMIN]}"},
                "cluster": {
                    "join": gossip[:index],
                    "secret": "the cluster secret of the load balancer tests",
                    "gossip": {"bind_addr": gossip[index]},
                    "peer": {"bind_addr": f"127.0.0.1:{free_port()}"},
                },
            }
            path = piko.write(f"node-{index}.yaml", json.dumps(config))
            self.start(f"node-{index}", "server", "--config.path", path)
            wait_until_ready(ports)

    def start(self, name: str, *arguments: object) -> subprocess.Popen[bytes]:
        """Run a `piko` command in the background."""
        log = self.piko.scratch / f"{name}.log"
        return spawn(self._stack, log, self.piko.binary, *arguments, cwd=self.piko.scratch, env=self.piko.environment())

    def publish_services(self, url: str) -> None:
        """Start an agent for all services that connects to `url`."""
        listeners = []
        for protocol, server in (("tcp", services.tcp_echo()), ("udp", services.udp_echo())):
            self._stack.enter_context(services.serving(server))
            listeners.append({"endpoint_id": protocol, "addr": server.server_address[1], "protocol": protocol})
        for endpoint in (*PROXY["endpoints"], "web"):
            listeners.append({"endpoint_id": endpoint, "addr": self.web.server_port, "timeout": "10m"})
        path = self.piko.write("agent.yaml", json.dumps({"connect": {"url": url}, "listeners": listeners}))
        self.start("agent", "agent", "--config.path", path)
        self._wait_for_endpoints({listener["endpoint_id"] for listener in listeners})

    def publish_web(self, url: str, endpoint: str) -> subprocess.Popen[bytes]:
        """Start another agent for the web service, and return it."""
        agent = self.start(f"agent-{endpoint}", "agent", "http", endpoint, self.web.server_port, "--connect.url", url)
        self._wait_for_endpoints({endpoint})
        return agent

    def requests_in_flight(self) -> int:
        """Return the sum over all nodes."""
        total = 0
        for node in self.nodes:
            metrics = query(node, "/metrics").body.decode()
            total += int(re.search(r"(?m)^piko_proxy_requests_in_flight (\d+)$", metrics)[1])
        return total

    def wait_until_idle(self) -> None:
        wait_for("the nodes to end every request", lambda: self.requests_in_flight() == 0, timeout=DEADLINE)

    def _wait_for_endpoints(self, endpoints: set[str]) -> None:
        def are_known() -> bool:
            return all(endpoints <= known_endpoints(node) for node in self.nodes)

        wait_for(f"every node to know {', '.join(endpoints)}", are_known, timeout=DEADLINE)


def query(node: dict[int, int], path: str) -> Response:
    return request(f"127.0.0.1:{node[ADMIN]}", "GET", path)


def wait_until_ready(node: dict[int, int]) -> None:
    wait_for("a node to start", lambda: query(node, "/ready").status == 200, timeout=DEADLINE)


def known_endpoints(node: dict[int, int]) -> set[str]:
    """Return the endpoints that this node can route to, whichever node has their agent."""
    endpoints = set()
    for member in query(node, "/status/cluster/nodes").json():
        endpoints.update(query(node, f"/status/cluster/nodes/{member['id']}").json()["endpoints"])
    return endpoints
