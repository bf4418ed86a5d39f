#!/usr/bin/env python3
"""Measure a million endpoints, 15,000 tunnels and 64 nodes. Prints a Markdown table in about seven minutes.

docs/operate/sizing.md describes the method. Set PIKO to measure a binary other than bin/piko. All traffic is on
loopback. The tunnels need HAProxy.
"""

import argparse
import base64
import http.client
import itertools
import json
import math
import re
import resource
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from parts import HEADERS, PIKO, Node, agent, cpu, free_port, get, rss, scratch, start, stop, stop_all, wait_for
from plugins import run
from report import table
from testkit import polling
from workloads import certificate

Row = tuple[str, str]
Process = subprocess.Popen[bytes]

LISTENERS_PER_AGENT = 10_000
#: HAProxy needs two descriptors per connection, and a source address has about 28,000 ports for each destination.
TUNNELS_PER_BALANCER = 3_000
#: After a node is lost: an attempt to resume the tunnel, a hedge of that attempt, and a new tunnel.
CONNECTIONS_PER_TUNNEL = 3
#: One process with more agents delays its own handshakes past the node's timeout.
TUNNELS_PER_GENERATOR = 1_000
#: Stands in for other machines. At equal priority, the many agents and balancers would leave the node little CPU.
LOW_PRIORITY = "nice", "-n", "10"
SPARE_DESCRIPTORS = 2_000
#: Two rounds of PINGs and of memberlist's state exchange.
IDLE_SECONDS = 20
#: Covers the detection of a dead node, the removal of its routes and the events that follow.
DROP_SECONDS = 15
#: The allocator returns free memory to the system after a delay.
PURGE_SECONDS = 5
TIMEOUT_SECONDS = 120
HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy")


def metric(node: Node, name: str, label: str = "") -> float:
    """The sum of a metric's series whose labels contain `label`."""
    series = re.findall(rf"^{name}(\{{.*\}})? (\S+)$", get(node.admin, "/metrics")[1].decode(), re.MULTILINE)
    return sum(float(value) for labels, value in series if label in labels)


def wait(what: str, is_done: Callable[[], bool], interval: float = 0.25) -> None:
    """Poll less often than `wait_for`, since a scrape costs the node CPU."""
    polling.wait_for(f"{what} (logs are in {scratch})", is_done, interval, TIMEOUT_SECONDS, ignore=(), error=SystemExit)


def mib(process: Process) -> float:
    return float(rss(process)) / 1024


def idle_cpu(processes: list[Process]) -> float:
    """The mean CPU use of the processes, in percent of a core."""
    before, started = sum(map(cpu, processes)), time.monotonic()
    time.sleep(IDLE_SECONDS)
    return float(100 * (sum(map(cpu, processes)) - before) / (time.monotonic() - started) / len(processes))


def latency(node: Node, seconds: float) -> str:
    """Send one request at a time, 1 ms apart, so that every stall delays a request."""
    connection = http.client.HTTPConnection("127.0.0.1", node.proxy, timeout=30)
    samples: list[float] = []
    failures = 0
    deadline = time.monotonic() + seconds
    while (sent := time.monotonic()) < deadline:
        connection.request("GET", "/", headers=HEADERS)
        response = connection.getresponse()
        response.read()
        samples.append(1000 * (time.monotonic() - sent))
        failures += response.status != 200
        time.sleep(0.001)
    connection.close()
    samples.sort()
    p99 = samples[len(samples) * 99 // 100]
    return f"p99 {p99:.1f} ms, max {samples[-1]:.1f} ms, {failures} of {len(samples):,} failed"


def register(node: Node, count: int, origin: int) -> None:
    """Start agents with `count` listeners in all. Each name has 18 bytes."""
    for index, first in enumerate(range(0, count, LISTENERS_PER_AGENT)):
        last = min(first + LISTENERS_PER_AGENT, count)
        config = scratch / f"agent-{index}.yaml"
        endpoints = [f"endpoint-{n:09}/127.0.0.1:{origin}" for n in range(first, last)]
        config.write_text(json.dumps({"endpoints": endpoints}))
        flags = f"--connect.url=http://127.0.0.1:{node.upstream}", "--connect.tunnels=1", "--log.level=warn"
        start(f"agent-{index}", PIKO, "agent", f"--config.path={config}", *flags)
        # Few at a time, or agents would time out while the others start.
        if index % 4 == 3 or last == count:
            wait(f"{last:,} listeners are registered", partial(has_upstreams, node, last), 0.1)


def has_upstreams(node: Node, count: int) -> bool:
    return metric(node, "piko_upstreams_connected_upstreams") >= count


def measure_endpoints(count: int) -> Iterator[Row]:
    def start_node(name: str, node_id: str, join: Node | None = None) -> Node:
        # One tenant may use a quarter of the limit.
        flags = f"--cluster.node-id={node_id}", f"--cluster.max-endpoints-per-node={4 * count}"
        return Node(name, join=join, flags=flags)

    def entries(node: Node) -> float:
        # The metric also counts a node's two addresses.
        return metric(node, "piko_gossip_entries", 'node_id="owner"') - 2

    def per_endpoint(node: Node, baseline: float) -> str:
        return f"{(mib(node.process) - baseline) * 2**20 / count:,.0f} B"

    origin = free_port()
    start("origin", PIKO, "bench", "origin", "--bind", f"127.0.0.1:{origin}")
    other = start_node("other", "other")
    owner = start_node("owner", "owner", other)
    agent("agent", other.upstream, f"{HEADERS['x-piko-endpoint']}/127.0.0.1:{origin}", flags=["--connect.tunnels=1"])
    wait_for("the endpoint responds", lambda: get(other.proxy)[0] == 200)
    latency(other, 1)
    empty_owner, empty_other = mib(owner.process), mib(other.process)
    yield "RSS of a node without endpoints", f"{empty_owner:.0f} MiB"

    register(owner, count, origin)
    wait("the table is replicated", lambda: entries(other) == count)
    if get(other.proxy, headers={"x-piko-endpoint": f"endpoint-{count - 1:09}"})[0] != 200:
        sys.exit(f"a replicated endpoint does not respond; logs are in {scratch}")
    time.sleep(PURGE_SECONDS)
    yield f"{count:,} endpoints: RSS per endpoint on their owner", per_endpoint(owner, empty_owner)
    yield "RSS per endpoint on another node", per_endpoint(other, empty_other)

    started = time.monotonic()
    late = start_node("late", "late", owner)
    wait("the snapshot is loaded", lambda: entries(late) == count)
    yield "Time for a new node to load the table", f"{time.monotonic() - started:.1f} s"
    time.sleep(PURGE_SECONDS)
    yield "RSS per endpoint on that node", per_endpoint(late, empty_owner)
    late.process.terminate()
    late.process.wait(TIMEOUT_SECONDS)
    stop(late.process)

    yield "Requests to another endpoint, at rest", latency(other, 5)
    stop(owner.process)
    yield "The same while the killed owner's routes are removed", latency(other, DROP_SECONDS)
    if metric(other, "piko_cluster_nodes", '"unreachable"') != 1:
        sys.exit(f"the killed node is not unreachable after {DROP_SECONDS} s; logs are in {scratch}")
    # A successor with the same ID makes the other node forget the table, which it would otherwise keep for an hour.
    start_node("successor", "owner", other)
    yield "The same while its table is freed", latency(other, 10)
    wait("the table is freed", lambda: entries(other) == 0)
    time.sleep(PURGE_SECONDS)
    yield "RSS per endpoint that remains afterward", per_endpoint(other, empty_other)


class Balancer:
    """HAProxy processes with a port each. They send new connections to the first node until `fail_over`."""

    def __init__(self, first: Node, second: Node, tunnels: int) -> None:
        self.sockets = [scratch / f"haproxy-{n}.sock" for n in range(math.ceil(tunnels / TUNNELS_PER_BALANCER))]
        self.ports: list[int] = [free_port() for _ in self.sockets]
        for n, path in enumerate(self.sockets):
            config = path.with_suffix(".cfg")
            config.write_text(f"""
global
  nbthread 1
  maxconn {min(tunnels, TUNNELS_PER_BALANCER) * CONNECTIONS_PER_TUNNEL}
  stats socket {path} level admin
listen nodes
  mode tcp
  bind 127.0.0.1:{self.ports[n]}
  source 127.0.0.{n + 2}
  timeout connect 10s
  timeout client 10m
  timeout server 10m
  server first 127.0.0.1:{first.upstream}
  server second 127.0.0.1:{second.upstream} weight 0
""")
            start(path.stem, *LOW_PRIORITY, HAPROXY, "-db", "-f", config)
            wait_for("HAProxy is ready", path.exists)

    def command(self, text: str) -> str:
        output = ""
        for path in self.sockets:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(str(path))
                connection.sendall(f"{text}\n".encode())
                output += connection.makefile().read()
        return output

    def fail_over(self) -> None:
        self.command("set weight nodes/second 1; set weight nodes/first 0")

    def connections(self) -> int:
        """The number of connections accepted so far."""
        return sum(map(int, re.findall(r"^nodes,FRONTEND,(?:[^,]*,){5}(\d+)", self.command("show stat"), re.MULTILINE)))


def credentials() -> tuple[list[str], list[str]]:
    """Return the flags of nodes and of agents for TLS and RS256 tokens."""
    (cert, key), private, token = certificate(), scratch / "rsa.key", scratch / "token"
    run("openssl", "genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out", private)
    public = run("openssl", "pkey", "-pubout", "-in", private)

    def encode(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    # `piko token new` makes no token without endpoints.
    signed = encode(b'{"alg":"RS256"}') + b"." + encode(b'{"sub":"agent"}')
    signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", private], input=signed)
    token.write_bytes(signed + b"." + encode(signature))
    auth = [f"--upstream.auth.rsa-public-key={public}", "--upstream.auth.allow-all-endpoints=true"]
    tls = [f"--upstream.tls.cert={cert}", f"--upstream.tls.key={key}"]
    return auth + tls, [f"--root-cas={cert}", f"--token-file={token}"]


def start_agents(count: int, urls: list[str], *flags: str) -> list[Process]:
    """Spread idle agents over several processes, since each agent needs two file descriptors."""
    generators: list[Process] = []
    for first, url in zip(range(0, count, TUNNELS_PER_GENERATOR), itertools.cycle(urls)):
        share = [f"--url={url}", f"--first={first}", f"--tunnels={min(TUNNELS_PER_GENERATOR, count - first)}"]
        generators.append(start(f"agents-{first}", *LOW_PRIORITY, PIKO, "bench", "tunnels", *share, *flags))
    return generators


def measure_tunnels(count: int, is_secure: bool = False) -> Iterator[Row]:
    flags, agent_flags = credentials() if is_secure else ([], [])
    flags.append(f"--upstream.connections.max={count + SPARE_DESCRIPTORS // 4}")
    survivor = Node("survivor", flags=flags)
    node = Node("node", join=survivor, flags=flags)
    balancer = Balancer(node, survivor, count)
    empty = mib(node.process)
    urls = [f"{'https' if is_secure else 'http'}://127.0.0.1:{port}" for port in balancer.ports]
    generators = start_agents(count, urls, *agent_flags)

    def are_connected() -> bool:
        if metric(node, "piko_port_cut_total", 'reason="full"'):
            sys.exit(f"the upstream port has too few descriptors for {count:,} tunnels; raise `ulimit -Hn`")
        return has_upstreams(node, count)

    wait("all agents are connected", are_connected)
    time.sleep(PURGE_SECONDS)
    yield (
        f"{count:,} idle tunnels{' with TLS and RS256' * is_secure}: CPU of their node",
        f"{idle_cpu([node.process]):.1f} % of a core",
    )
    if metric(node, "piko_upstream_tunnels") != count:
        sys.exit(f"idle tunnels were closed; logs are in {scratch}")
    used = mib(node.process)
    yield "RSS of that node", f"{used:,.0f} MiB, {(used - empty) * 1024 / count:.1f} KiB per tunnel"

    balancer.fail_over()
    connections, generated = balancer.connections(), sum(map(cpu, generators))
    # Time, CPU seconds and RSS of the survivor.
    samples: list[tuple[float, float, float]] = [(time.monotonic(), cpu(survivor.process), mib(survivor.process))]
    stop(node.process)

    def are_back() -> bool:
        done = has_upstreams(survivor, count)
        samples.append((time.monotonic(), cpu(survivor.process), mib(survivor.process)))
        return done

    wait("all agents have reconnected", are_back)
    seconds, used = samples[-1][0] - samples[0][0], samples[-1][1] - samples[0][1]
    peak_cpu = max((after[1] - before[1]) / (after[0] - before[0]) for before, after in itertools.pairwise(samples))
    yield "Node killed: time until all agents are on the survivor", f"{seconds:.1f} s"
    yield "CPU of the survivor", f"{1000 * used / count:.2f} ms per tunnel, peak {100 * peak_cpu:.0f} % of a core"
    yield "CPU of the agents", f"{1000 * (sum(map(cpu, generators)) - generated) / count:.2f} ms per tunnel"
    yield "Peak RSS of the survivor", f"{max(sample[2] for sample in samples):,.0f} MiB"
    yield "Failed connection attempts", f"{balancer.connections() - connections - count:,}"


def measure_nodes(count: int) -> Iterator[Row]:
    def total(name: str) -> float:
        return sum(metric(node, name) for node in nodes)

    started = time.monotonic()
    nodes = [Node("node-0")]
    nodes += [Node(f"node-{n}", join=nodes[0]) for n in range(1, count)]
    wait("the mesh is complete", lambda: all(metric(n, "piko_cluster_links") == count - 1 for n in nodes))
    yield f"{count} nodes, started one by one: time to a full mesh", f"{time.monotonic() - started:.1f} s"
    time.sleep(PURGE_SECONDS)
    sent, started = total("piko_gossip_packet_bytes_outbound_total"), time.monotonic()
    yield "CPU per node at rest", f"{idle_cpu([node.process for node in nodes]):.1f} % of a core"
    seconds = time.monotonic() - started
    rate = (total("piko_gossip_packet_bytes_outbound_total") - sent) / seconds / count
    yield "RSS per node", f"{sum(mib(node.process) for node in nodes) / count:.0f} MiB"
    yield "Healthy peer links in the cluster", f"{total('piko_cluster_links'):,.0f}"
    yield "Open file descriptors per node", f"{total('process_open_fds') / count:.0f}"
    yield "Heartbeats and link lists sent per node", f"{rate / 1024:.1f} KiB/s"


PARTS: dict[str, Callable[[int], Iterator[Row]]] = {
    "endpoints": measure_endpoints,
    "tunnels": measure_tunnels,
    "tls": partial(measure_tunnels, is_secure=True),
    "nodes": measure_nodes,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, action="append", help="run one part; may be repeated")
    parser.add_argument("--endpoints", type=int, default=1_000_000, help="number of endpoints (default: 1000000)")
    parser.add_argument("--tunnels", type=int, default=15_000, help="number of tunnels (default: 15000)")
    parser.add_argument("--nodes", type=int, default=64, help="number of nodes (default: 64)")
    options = parser.parse_args()
    selected = options.only or list(PARTS)
    if not (1 <= options.endpoints <= 2_000_000 and 100 <= options.tunnels <= 25_000 and 2 <= options.nodes <= 256):
        parser.error("--endpoints must be from 1 to 2000000, --tunnels from 100 to 25000, and --nodes from 2 to 256")
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    if {"tunnels", "tls"} & set(selected):
        if not HAPROXY:
            parser.error("haproxy is not installed; run `tools/setup bench`")
        per_balancer = 2 * CONNECTIONS_PER_TUNNEL * min(options.tunnels, TUNNELS_PER_BALANCER)
        needed = max(options.tunnels, per_balancer) + SPARE_DESCRIPTORS
        if descriptors < needed:
            parser.error(f"`ulimit -Hn` is {descriptors}; raise it to {needed} or lower --tunnels")
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    rows: list[Row] = []
    try:
        for name in selected:
            for row in PARTS[name](options.tunnels if name == "tls" else getattr(options, name)):
                print(": ".join(row), file=sys.stderr)
                rows.append(row)
            stop_all()
    finally:
        stop_all()
        # Also after a failure, so that finished measurements are not lost.
        print("\n".join(table(("Measurement", "Value"), rows)))
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
