#!/usr/bin/env python3
"""Measure the cost of endpoint policies, and of having many. Prints a Markdown table.

docs/benchmarks-features.md describes the method. Set PIKO to measure a binary other than bin/piko.
All traffic is on loopback.
"""

import argparse
import json
import random
import re
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from oidc import log_in, provider
from parts import PIKO, Node, agent, cpu, free_port, get, scratch, start, stop_all, wait_for
from plugins import capture, run
from report import Rounds
from targets import Row, compare, printed_rows

CONNECTIONS = 64
FEW, MANY = 10, 10_000
RELOADS = 5
#: Matches no route, so every route is tried.
PATH = "/app/page"
DENY_IPS = [f"198.51.100.{8 * n}/30" for n in range(20)]
#: Never reached, but every request is counted.
RATE_LIMIT = {"requests": 1_000_000, "per": "1s"}


def start_origin() -> int:
    port: int = free_port()
    config = scratch / "origin.cfg"
    config.write_text(f"""
global
  nbthread 1
  maxconn 1000
defaults
  mode http
  timeout client 5m
frontend origin
  bind 127.0.0.1:{port}
  http-request return status 200 content-type text/plain string ok
""")
    start("origin", shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config)
    wait_for("HAProxy responds", lambda: get(port)[0] == 200)
    return port


def host(endpoint: str) -> dict[str, str]:
    return {"host": f"{endpoint}.example.com"}


def serve(name: str, node: Node, origin: int, endpoints: list[str]) -> None:
    agent(f"{name}-agent", node.upstream, *(f"{endpoint}/127.0.0.1:{origin}" for endpoint in endpoints))
    wait_for("the agent listens", lambda: node.tunnels() >= len(endpoints))


def wrk(node: Node, variants: list[dict[str, str]], seconds: int) -> tuple[float, float]:
    """Cycle through the header sets. Return requests per second, and the node's CPU time per request in µs."""
    tables = (", ".join(f"[{json.dumps(k)}] = {json.dumps(v)}" for k, v in each.items()) for each in variants)
    requests = ", ".join(f'wrk.format("GET", "{PATH}", {{{fields}}})' for fields in tables)
    script = scratch / "load.lua"
    script.write_text(f"""
local requests, n = {{}}, 0
function init() requests = {{{requests}}} end
function request() n = n % #requests + 1; return requests[n] end
""")
    before = cpu(node.process)
    output = run("wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", "-s", script, f"http://127.0.0.1:{node.proxy}/")
    used = cpu(node.process) - before
    if errors := re.search(r"Socket errors:.*|Non-2xx.*", output):
        sys.exit(f"requests failed: {errors[0]}; logs are in {scratch}")
    count = int(capture(r"(\d+) requests in", output)[1])
    if not count:
        sys.exit(f"no request completed in {seconds} s; use a release build, or raise --seconds")
    return float(capture(r"Requests/sec:\s+([\d.]+)", output)[1]), used * 1e6 / count


def measure_combined(count: int, seconds: int) -> Iterator[Row]:
    policy = {
        "access": {"deny_ips": DENY_IPS, "any_of": [{"login": {"name": "staff"}}]},
        "rate_limit": RATE_LIMIT,
        "routes": [{"path": f"/app/old{n}", "redirect": f"/new{n}"} for n in range(20)],
    }
    origin = start_origin()
    with provider() as login:
        nodes = {
            "plain": Node("plain"),
            "policies": Node("policies", config={"proxy": {"logins": {"staff": login}, "endpoints": {"shop": policy}}}),
        }
        for name, node in nodes.items():
            serve(name, node, origin, ["shop"])
        if get(nodes["policies"].proxy, PATH, host("shop"))[0] != 401:
            sys.exit("the endpoint does not require a login")
        cookie = log_in(nodes["policies"].proxy, host("shop")["host"], login["issuer"])
        # The plain node forwards the cookie, as it would for a service with its own login.
        headers = [{"Host": host("shop")["host"], "Cookie": cookie}]
        rates = Rounds(nodes)
        for node in nodes.values():
            wrk(node, headers, 1)
        for _ in range(count):
            for name in random.sample(list(nodes), len(nodes)):
                rates.add(name, wrk(nodes[name], headers, seconds)[0])
    stop_all()
    yield compare("Four policies, against none (requests/s)", rates, "policies", "plain", ",.0f", "≥ 0.85")


def write_config(file: Path, endpoints: int, version: int) -> None:
    """Give each endpoint its own policy. The first one reports `version`, which shows when a reload has applied."""
    lines = ["proxy:", "  endpoints:"]
    for n in range(endpoints):
        policy = {
            "access": {"deny_ips": [f"10.{n >> 8}.{n & 255}.0/24"]},
            "rate_limit": RATE_LIMIT,
            "routes": [{"path": "/version", "respond": {"status": 200, "body": f"v{version if n == 0 else 0}"}}],
        }
        lines.append(f"    e{n}: {json.dumps(policy)}")
    file.write_text("\n".join(lines) + "\n")


def reload_ms(node: Node, file: Path, version: int) -> float:
    write_config(file, MANY, version)
    began = time.monotonic()
    node.process.send_signal(signal.SIGHUP)
    while get(node.proxy, "/version", host("e0"))[1] != f"v{version}".encode():
        if time.monotonic() - began > 60:
            sys.exit(f"the reload was not applied; logs are in {scratch}")
        time.sleep(0.005)
    return (time.monotonic() - began) * 1000


def measure_scale(count: int, seconds: int) -> Iterator[Row]:
    origin = start_origin()
    nodes: dict[str, Node] = {}
    headers: dict[str, list[dict[str, str]]] = {}
    for name, size in (("few", FEW), ("many", MANY)):
        write_config(scratch / f"{name}.yaml", size, 0)
        nodes[name] = Node(name, flags=[f"--config.path={scratch / name}.yaml"])
        online = [f"e{n}" for n in range(0, size, size // FEW)]
        serve(name, nodes[name], origin, online)
        headers[name] = [{"Host": host(endpoint)["host"]} for endpoint in online]
        wrk(nodes[name], headers[name], 1)
    costs = Rounds(nodes)
    for _ in range(count):
        for name in random.sample(list(nodes), len(nodes)):
            costs.add(name, wrk(nodes[name], headers[name], seconds)[1])
    yield compare(f"{MANY:,} endpoints, against {FEW} (µs of CPU per request)", costs, "many", "few", ".1f", "≈ 1")
    reloads = [reload_ms(nodes["many"], scratch / "many.yaml", version + 1) for version in range(RELOADS)]
    yield f"Reload of {MANY:,} endpoints (ms)", f"{median(reloads):,.0f}", "", "", "< 1,000"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("combined", "scale"), help="run one part")
    parser.add_argument("--rounds", type=int, default=9, help="rounds per comparison (default: 9)")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each load (default: 2)")
    options = parser.parse_args()
    if options.rounds < 1 or not 1 <= options.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds from 1 to 60")
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    with printed_rows() as rows:
        if options.only != "scale":
            rows += measure_combined(options.rounds, options.seconds)
        if options.only != "combined":
            rows += measure_scale(options.rounds, options.seconds)


if __name__ == "__main__":
    main()
