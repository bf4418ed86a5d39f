#!/usr/bin/env python3
"""Measure destinations against a fixed address, agent reloads under load, and the inventory. Prints a Markdown table.

docs/benchmarks-features.md describes the method. Set PIKO to measure a binary other than bin/piko. All traffic is on
loopback.
"""

import argparse
import json
import signal
import statistics
import time
from collections.abc import Iterator
from functools import partial

from parts import PIKO, Node, free_port, scratch, start, stop_all, wait_for
from peers import is_listening
from plugins import run
from ports import Load, iperf3, measure, start_origin, steady_load, wrk
from scale import SPARE_DESCRIPTORS, has_upstreams, start_agents, wait
from targets import Row, printed_rows

LISTENERS = 1_000
RELOADS = 20
AGENTS = 15_000


def write_agent(node: Node, listeners: list[dict[str, object]]) -> str:
    """Return the flag that names the file."""
    config, connect = scratch / "agent.yaml", {"url": f"http://127.0.0.1:{node.upstream}", "tunnels": 1}
    config.write_text(json.dumps({"connect": connect, "listeners": listeners, "access_log": {"disable": True}}))
    return f"--config.path={config}"


def measure_destinations(count: int, seconds: int) -> Iterator[Row]:
    services: dict[str, int] = {"web": start_origin()[0], "bulk": free_port()}
    node = Node("node", config={"proxy": {"endpoints": {"*": {"access": {"any_of": [{"ips": ["127.0.0.1"]}]}}}}})
    listeners: list[dict[str, object]] = [{"endpoint_id": "site", "destinations": ["127.0.0.0/24:*"]}]
    listeners += [{"endpoint_id": name, "addr": f"127.0.0.1:{port}"} for name, port in services.items()]
    start("agent", PIKO, "agent", write_agent(node, [listener | {"protocol": "tcp"} for listener in listeners]))
    wait_for("the agent listens", lambda: node.tunnels() == len(listeners))

    def forward(*target: str) -> int:
        port: int = free_port()
        start(f"forward-{port}", PIKO, "forward", "tcp", port, *target, f"--connect.url=http://127.0.0.1:{node.proxy}")
        wait_for("the port is open", partial(is_listening, port))
        return port

    def pair(name: str) -> dict[str, int]:
        return {"destination": forward("site", f"--to=127.0.0.1:{services[name]}"), "fixed": forward(name)}

    loads: dict[str, Load] = {
        name: partial(wrk, f"http://127.0.0.1:{port}/", seconds, True) for name, port in pair("web").items()
    }
    yield measure("A destination, against `addr` (connections/s)", loads, count, ",.0f", "≥ 0.95")
    loads = {name: partial(iperf3, services["bulk"], port, seconds, "--reverse") for name, port in pair("bulk").items()}
    yield measure("The same, download (Gbit/s)", loads, count, ".2f", "≥ 0.95")


def measure_reloads() -> Iterator[Row]:
    origin, node = start_origin()[0], Node("node")

    def write(version: int) -> str:
        listeners: list[dict[str, object]] = [{"endpoint_id": f"e{n}", "addr": origin} for n in range(LISTENERS)]
        listeners[0] |= {"addr": f"127.0.0.1:{origin}", "timeout": f"{30 + version}s"}
        return write_agent(node, listeners)

    agent = start("agent", PIKO, "agent", write(0))
    wait_for("the agent listens", lambda: node.tunnels() == LISTENERS)

    def has_reloaded(times: int) -> bool:
        return bool((scratch / "agent.log").read_text().count('"changed":"e0"') == times)

    with steady_load(node.proxy, [f"x-piko-endpoint: e{n}" for n in (0, 1)], 16) as failed:
        for version in range(1, RELOADS + 1):
            write(version)
            agent.send_signal(signal.SIGHUP)
            wait_for("the agent has reloaded", partial(has_reloaded, version))
    yield f"Failed requests in {RELOADS} reloads of {LISTENERS:,} listeners", failed[0], "", "", "0"


def measure_inventory(count: int) -> Iterator[Row]:
    node = Node("node", flags=[f"--upstream.connections.max={AGENTS + SPARE_DESCRIPTORS // 4}"])
    other = Node("other", join=node)
    start_agents(AGENTS, [f"http://127.0.0.1:{node.upstream}"])
    wait("all agents are connected", partial(has_upstreams, node, AGENTS))

    def page() -> float:
        started = time.monotonic()
        listed = json.loads(run(str(PIKO), "agents", "--json", f"--server.url=http://127.0.0.1:{other.admin}"))
        assert len(listed["agents"]) == 100 and not listed["unresponsive"], listed
        return 1000 * (time.monotonic() - started)

    median = statistics.median(page() for _ in range(count))
    yield f"One page of `piko agents` with {AGENTS:,} agents (ms)", f"{median:.0f}", "", "", "≤ 1,000"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="rounds per comparison (default: 10)")
    options = parser.parse_args()
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    with printed_rows() as rows:
        for part in (measure_destinations(options.rounds, 1), measure_reloads(), measure_inventory(options.rounds)):
            rows += part
            stop_all()


if __name__ == "__main__":
    main()
