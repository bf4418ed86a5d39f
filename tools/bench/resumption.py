#!/usr/bin/env python3
"""Measure resumable tunnels against `tunnel.resume: false`. Prints a Markdown table.

Set PIKO to measure a binary other than bin/piko. All traffic is on loopback.
"""

import argparse
import time
from collections.abc import Iterator
from functools import partial

from agents import ENDPOINT, responds
from load import transfer, wrk
from parts import PIKO, Node, agent, free_port, rss, start, stop_all, wait_for
from ports import Load, measure
from scale import has_upstreams, wait
from targets import Row, printed_rows

FLAGS = {"on": ["--tunnel.resume=true"], "off": ["--tunnel.resume=false"]}
#: Of idle tunnels. The first also fills the allocator's spare pages, and is not counted.
BATCHES = 4


def rate(port: int) -> float:
    return float(wrk(port, 0.5).rate)


def measure_rates(rounds: int, mib: int) -> Iterator[Row]:
    origin, proxies = free_port(), {}
    start("origin", PIKO, "bench", "origin", "--bind", f"127.0.0.1:{origin}")
    for name, flags in FLAGS.items():
        node = Node(f"node-{name}", flags=flags)
        agent(f"agent-{name}", node.upstream, f"{ENDPOINT}/127.0.0.1:{origin}", flags=flags)
        wait_for("the endpoint responds", partial(responds, node.proxy))
        # Fills the connection pools.
        rate(node.proxy)
        proxies[name] = node.proxy
    loads: dict[str, Load] = {name: partial(rate, port) for name, port in proxies.items()}
    # Its target is the closest to 1, so it needs the smallest error.
    yield measure("Requests/s", loads, 3 * rounds, ",.0f", "≥ 0.97")
    for what, upload in (("Upload", True), ("Download", False)):
        loads = {name: partial(transfer, port, upload, mib) for name, port in proxies.items()}
        yield measure(f"{what} (MiB/s)", loads, rounds, ",.0f", "≥ 0.9")


def idle_kib(name: str, count: int) -> float:
    """`piko bench tunnels` runs real agents with their defaults, which offer resumption. The node's flag decides."""
    stop_all()
    node, memory = Node(f"idle-{name}", flags=FLAGS[name]), []
    for batch in range(BATCHES):
        url = f"http://127.0.0.1:{node.upstream}"
        start(f"tunnels-{name}-{batch}", PIKO, "bench", "tunnels", "--url", url, "--tunnels", count)
        wait("the tunnels are open", partial(has_upstreams, node, (batch + 1) * count))
        time.sleep(2)
        memory.append(rss(node.process))
    return float(memory[-1] - memory[0]) / ((BATCHES - 1) * count)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("rates", "memory"), help="run one part")
    parser.add_argument("--rounds", type=int, default=35, help="rounds per transfer (default: 35)")
    parser.add_argument("--mib", type=int, default=256, help="size of each transfer (default: 256)")
    parser.add_argument("--tunnels", type=int, default=1000, help="idle tunnels per batch (default: 1000)")
    options = parser.parse_args()
    if min(options.rounds, options.mib, options.tunnels) < 1:
        parser.error("--rounds, --mib and --tunnels must be at least 1")
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    with printed_rows() as rows:
        if options.only != "memory":
            rows += measure_rates(options.rounds, options.mib)
        if options.only != "rates":
            on, off = (idle_kib(name, options.tunnels) for name in FLAGS)
            rows.append(("A node's memory per idle tunnel (KiB)", f"{on:.1f}", f"{off:.1f}", "", "≤ 1 more"))


if __name__ == "__main__":
    main()
