#!/usr/bin/env python3
"""Measure the cost of a plugin call, of large bodies, and of calls that wait for a backend. Prints a Markdown table.

docs/benchmarks-features.md describes the method.
Set PIKO to measure a binary other than bin/piko. All traffic is on loopback.
"""

import argparse
import json
import os
import random
import re
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from load import UNIT
from parts import PIKO, ROOT, Node, agent, free_port, get, rss, scratch, start, stop_all, wait_for
from plugin_bodies import measure_bodies
from report import Rounds
from targets import Row, compare, printed_rows

ROUTER_V1 = ROOT / "tests/compat/releases/3a9d4b3/plugins/path-router.wasm"
ROUTER_V2 = "builtin:path-router"
ROUTES = "{routes: [{path: /a, endpoint: a, only_if_live: true}]}"
#: `piko plugin bench` rounds to 0.1 µs, which is too coarse for a single call.
CHAIN = 8
CONNECTIONS = 1000
DELAY_MS = 50
#: Keys cycle through ten times as many values as there are connections, so no two lookups in flight are coalesced.
LOAD_SCRIPT = f"""
local requests, n = {{}}, 0
function init() for i = 1, {10 * CONNECTIONS} do requests[i] = wrk.format("GET", "/k" .. i) end end
function request() n = n % #requests + 1; return requests[n] end
"""
#: Paced, so that the probe takes little CPU time from the load.
PROBE_SCRIPT = "function delay() return 2 end"


@dataclass
class WrkResult:
    rate: float
    p99_ms: float


@dataclass
class Sample:
    """One run of the load, with the probe beside it."""

    rate: float
    other_p99_ms: float
    rss_kib: int
    #: One per waiting call at the peak of the load. Idle ones stay resident, so they count too.
    instances: float


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    if done.returncode:
        sys.exit(f"{command[0]} failed: {done.stderr or done.stdout}")
    return done.stdout


def capture(pattern: str, output: str) -> re.Match[str]:
    return re.search(pattern, output, re.MULTILINE) or sys.exit(f"unexpected output:\n{output}")


def call_us(binary: Path, plugin: str | Path) -> float:
    """Return the median duration of a pooled call."""
    request = ("--live", "a", "--request", "GET /a/b", "-H", "host: example.com")
    pinned = ("taskset", "--cpu-list", str(min(os.sched_getaffinity(0))), binary)
    output = run(*pinned, "plugin", "bench", plugin, "--chain", str(CHAIN), "--config", ROUTES, *request)
    return float(capture(r"^pooled\s+\d+\s+([\d.]+)", output)[1]) / CHAIN


def router_contract() -> str:
    """Return the contract version of the built-in router, as a node reports it."""
    node = Node("contract", config={"plugins": [{"name": "router", "path": ROUTER_V2, "config": {"routes": []}}]})
    status = get(node.admin, "/status/plugins")[1].decode()
    stop_all()
    found = re.search(r'"contract":\s*"([^"]+)"', status)
    return found[1] if found else "0.1.0"


def measure_calls(baseline: Path | None, count: int) -> Iterator[Row]:
    variants: dict[str, tuple[Path, str | Path]] = {"v1": (PIKO, ROUTER_V1)}
    if baseline:
        variants["baseline"] = (baseline, ROUTER_V1)
    else:
        print("skipping the comparison with an older binary: pass --baseline PATH", file=sys.stderr)
    if (contract := router_contract()).startswith("0.2."):
        variants["v2"] = (PIKO, ROUTER_V2)
    else:
        print(f"skipping the comparison of contracts: {ROUTER_V2} implements {contract}", file=sys.stderr)
    rounds = Rounds(variants)
    for _ in range(count):
        # At the same time and on one core, so that changes in its speed affect all variants alike. A time slice spans
        # hundreds of calls, so the median is not affected.
        with ThreadPoolExecutor() as threads:
            calls = {name: threads.submit(call_us, *variant) for name, variant in variants.items()}
        for name, call in calls.items():
            rounds.add(name, call.result())
    if "baseline" in variants:
        yield compare("0.1 call, against the older binary (µs)", rounds, "v1", "baseline", ".2f", "≤ 1.05")
    if "v2" in variants:
        yield compare("0.2 call, against 0.1 (µs)", rounds, "v2", "v1", ".2f", "≤ 1.10")


def start_origin() -> tuple[int, int]:
    """Start HAProxy, and return a port that responds at once and one that responds after the delay."""
    fast, slow = free_port(), free_port()
    respond = f"http-request return status 200 content-type application/json string '{json.dumps({'endpoint': 'api'})}'"
    # `tcp-request inspect-delay` needs no Lua, but does not delay every request on a reused connection.
    script, config = scratch / "origin.lua", scratch / "origin.cfg"
    script.write_text(f'core.register_action("delay", {{"http-req"}}, function() core.msleep({DELAY_MS}) end)')
    config.write_text(f"""
global
  nbthread 1
  lua-load {script}
  maxconn {8 * CONNECTIONS}
defaults
  mode http
  timeout client 5m
frontend fast
  bind 127.0.0.1:{fast}
  {respond}
frontend slow
  bind 127.0.0.1:{slow}
  http-request lua.delay
  {respond}
""")
    start("origin", shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config)
    wait_for("HAProxy responds", lambda: get(slow)[0] == 200)
    return fast, slow


def lookup_plugin(backend: int) -> dict[str, object]:
    return {
        "name": "lookup",
        "path": "builtin:lookup",
        "endpoints": ["api"],
        "backends": {"api": {"url": f"http://127.0.0.1:{backend}"}},
        "config": {"key": "path_segment", "cache_ttl": "0s"},
    }


def start_node() -> Node:
    """Serve `api` behind the waiting plugin, `slow` from the delayed service, and `other` with no delay."""
    fast, slow = start_origin()
    node = Node("node", config={"plugins": [lookup_plugin(slow)]})
    ports = {"api": fast, "slow": slow, "other": fast}
    agent("agent", node.upstream, *(f"{name}/127.0.0.1:{port}" for name, port in ports.items()))
    wait_for("endpoints respond", lambda: all(get(node.proxy, "/k", {"x-piko-endpoint": e})[0] == 200 for e in ports))
    return node


def wrk(node: Node, endpoint: str, connections: int, seconds: int, script: str) -> WrkResult:
    file = scratch / f"{endpoint}.lua"
    file.write_text(script)
    options = ("-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "20s", "--latency", "-s", file)
    output = run("wrk", *options, "-H", f"x-piko-endpoint: {endpoint}", f"http://127.0.0.1:{node.proxy}/")
    if errors := re.search(r"Socket errors:.*|Non-2xx.*", output):
        sys.exit(f"requests to {endpoint} failed: {errors[0]}; logs are in {scratch}")
    if capture(r"(\d+) requests in", output)[1] == "0":
        sys.exit(f"no request to {endpoint} completed in {seconds} s; use a release build, or raise --seconds")
    p99 = capture(r"99%\s+([\d.]+)(us|ms|s)", output)
    return WrkResult(float(capture(r"Requests/sec:\s+([\d.]+)", output)[1]), float(p99[1]) * UNIT[p99[2]] / 1000)


def sample(node: Node, endpoint: str, seconds: int) -> Sample:
    with ThreadPoolExecutor() as threads:
        load = threads.submit(wrk, node, endpoint, CONNECTIONS, seconds, LOAD_SCRIPT)
        # Keep the opening and closing of the load's connections out of the probe.
        time.sleep(0.5)
        other = wrk(node, "other", 4, seconds - 1, PROBE_SCRIPT)
        rss_kib, instances = rss(node.process), node.metric(r"piko_plugin_instances\S*")
        return Sample(load.result().rate, other.p99_ms, rss_kib, instances)


def measure_waiting(count: int, seconds: int) -> Iterator[Row]:
    node = start_node()
    # These two runs also warm up. In this order, memory for client connections is not attributed to the plugin.
    before, during = sample(node, "slow", seconds), sample(node, "api", seconds)
    endpoints = ["api", "slow"]
    rates, latencies = Rounds(endpoints), Rounds(endpoints)
    for _ in range(count):
        for endpoint in random.sample(endpoints, len(endpoints)):
            result = sample(node, endpoint, seconds)
            if result.rate > 1.05 * CONNECTIONS * 1000 / DELAY_MS:
                sys.exit(f"{endpoint} served {result.rate:,.0f} requests/s, so not every request waited")
            rates.add(endpoint, result.rate)
            latencies.add(endpoint, result.other_p99_ms)
    if node.metric(r'piko_plugin_counted_total\S*"cache_hits"\S*'):
        sys.exit("the plugin served lookups from its cache, so not every request waited")
    yield compare("Waiting plugin, against a slow service (requests/s)", rates, "api", "slow", ",.0f", "")
    yield compare("p99 of another endpoint meanwhile (ms)", latencies, "api", "slow", ".2f", "≤ 2")
    growth_kib = (during.rss_kib - before.rss_kib) / during.instances
    yield "Memory per waiting call (KiB)", f"{growth_kib:,.0f}", "", "", "≤ 100"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, metavar="PATH", help="an older piko binary, built the same way")
    parser.add_argument("--only", choices=("calls", "bodies", "waiting"), help="run one part")
    parser.add_argument("--rounds", type=int, default=7, help="rounds per comparison (default: 7)")
    parser.add_argument("--seconds", type=int, default=4, help="duration of each load (default: 4)")
    options = parser.parse_args()
    if options.rounds < 1 or not 2 <= options.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds from 2 to 60")
    baseline = options.baseline and options.baseline.resolve()
    for binary in filter(None, (PIKO, baseline)):
        if not binary.is_file():
            parser.error(f"{binary} does not exist; `make piko` builds bin/piko")
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 20_000), hard))
    with printed_rows() as rows:
        if options.only in (None, "calls"):
            rows += measure_calls(baseline, options.rounds)
        if options.only in (None, "bodies"):
            rows += measure_bodies(options.rounds, options.seconds)
        if options.only in (None, "waiting"):
            rows += measure_waiting(options.rounds, options.seconds)


if __name__ == "__main__":
    main()
