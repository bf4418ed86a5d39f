#!/usr/bin/env python3
"""Measure Piko's Go agent on a node, and a service that embeds the agent. Prints a Markdown table.

docs/benchmarks-features.md describes the method.
Set GO_PIKO to the path of Piko in Go, and PIKO to measure a binary other than
bin/piko. All traffic is on loopback.
"""

import argparse
import os
import shutil
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from load import wrk
from parts import HEADERS, PIKO, ROOT, Node, agent, free_port, get, start, stop_all, wait_for
from plugins import run
from ports import CONNECTIONS, Load, measure, start_origin
from targets import Row, printed_rows

ENDPOINT = HEADERS["x-piko-endpoint"]
GO_PIKO = os.environ.get("GO_PIKO")
#: Built from service/main.rs.
SERVICE = Path(os.environ.get("BENCH_SERVICE", ROOT / "target/release/bench-service"))


def responds(port: int, path: str = "/") -> bool:
    return bool(get(port, path)[0] == 200)


def rate(port: int, seconds: int) -> float:
    return float(wrk(port, seconds, CONNECTIONS).rate)


def compare_rates(what: str, proxies: dict[str, int], count: int, seconds: int, target: str) -> Row:
    """Compare the request rate of the first proxy port with that of the second."""
    for name, port in proxies.items():
        wait_for(f"{name} responds", partial(responds, port))
        # Fills the connection pools.
        rate(port, 1)
    loads: dict[str, Load] = {name: partial(rate, port, seconds) for name, port in proxies.items()}
    return measure(f"{what} (requests/s)", loads, count, ",.0f", target)


def start_go_server(binary: str) -> tuple[int, int]:
    """Return the proxy and upstream ports. Logs are as quiet as those of `Node`."""
    ports: dict[str, int] = {name: free_port() for name in ("proxy", "upstream", "admin", "cluster.gossip")}
    flags = [f"--{name}.bind-addr=127.0.0.1:{port}" for name, port in ports.items()]
    # Releases before 0.9.0 send usage reports by default.
    if "--usage.disable" in run(binary, "server", "--help"):
        flags.append("--usage.disable")
    start("go-server", binary, "server", "--proxy.access-log.disable", "--log.level=warn", *flags)
    wait_for("Piko's server is ready", partial(responds, ports["admin"], "/ready"))
    return ports["proxy"], ports["upstream"]


def measure_go_agent(count: int, seconds: int) -> Iterator[Row]:
    if not GO_PIKO:
        print("skipping Piko's Go agent: set GO_PIKO to the path of its binary", file=sys.stderr)
        return
    origin, node = start_origin()[0], Node("node")
    servers = {"node": (node.proxy, node.upstream), "go-server": start_go_server(GO_PIKO)}
    for name, (_, upstream) in servers.items():
        flags = f"--connect.url=http://127.0.0.1:{upstream}", "--access-log.disable", "--log.level=warn"
        start(f"agent-of-{name}", GO_PIKO, "agent", "http", ENDPOINT, f"127.0.0.1:{origin}", *flags)
    proxies = {name: proxy for name, (proxy, _) in servers.items()}
    yield compare_rates("Piko's Go agent on a node, against Piko's server", proxies, count, seconds, "≥ 1.3")


def measure_serve(count: int, seconds: int) -> Iterator[Row]:
    embedded, separate, port = Node("embedded"), Node("separate"), free_port()
    start("service-with-agent", SERVICE, "serve", f"http://127.0.0.1:{embedded.upstream}", ENDPOINT)
    start("service", SERVICE, "port", f"127.0.0.1:{port}")
    wait_for("the service responds", partial(responds, port))
    agent("agent", separate.upstream, f"{ENDPOINT}/127.0.0.1:{port}")
    proxies = {"embedded": embedded.proxy, "separate": separate.proxy}
    yield compare_rates("In-process `serve`, against a separate agent", proxies, count, seconds, "≥ 1.2")


PARTS = {"go": measure_go_agent, "serve": measure_serve}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, help="run one part")
    parser.add_argument("--rounds", type=int, default=10, help="rounds per comparison (default: 10)")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each load (default: 2)")
    options = parser.parse_args()
    if options.rounds < 1 or not 1 <= options.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds from 1 to 60")
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    if GO_PIKO and not shutil.which(GO_PIKO):
        parser.error(f"GO_PIKO: {GO_PIKO} is not an executable file")
    if options.only != "go" and not SERVICE.is_file():
        parser.error(f"{SERVICE} does not exist; run `cargo build --release -p bench-service`")
    with printed_rows() as rows:
        for name in [options.only] if options.only else PARTS:
            rows += PARTS[name](options.rounds, options.seconds)
            stop_all()


if __name__ == "__main__":
    main()
