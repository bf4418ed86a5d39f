#!/usr/bin/env python3
"""Measure a write through the configuration API against a full reload. Prints a Markdown table.

docs/benchmarks-features.md describes the method. Set PIKO to measure a binary other than bin/piko. All traffic is on
loopback.
"""

import argparse
import http.client
import json
import statistics
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

from parts import PIKO, Node, agent, cpu, free_port, get, rss, scratch, start, wait_for
from peers import is_listening
from plugins import run
from ports import start_origin, steady_load
from report import Rounds
from targets import Row, compare, printed_rows

ENTRIES = 10_000
NODES = 3
WRITES = 100
KEY = "0123456789abcdef0123456789abcdef"


def entry(name: str, version: int = 0) -> dict[str, object]:
    hosts = [f"{name}.example.org", f"v{version}.example.org"][: 2 if version else 1]
    limit = {"requests": 1_000_000, "per": "1s"}
    access = {"allow_ips": ["127.0.0.0/8", "10.8.0.0/16"]}
    return {"hosts": hosts, "access": access, "rate_limit": limit}


def call(node: Node, token: str, method: str, path: str, body: object = None) -> Any:
    connection = http.client.HTTPConnection("127.0.0.1", node.admin, timeout=60)
    connection.request(method, path, json.dumps(body) if body else None, {"authorization": f"Bearer {token}"})
    response = connection.getresponse()
    text = response.read()
    assert response.status == 200, text
    return json.loads(text)


def measure(count: int) -> Iterator[Row]:
    (scratch / "key").write_text(KEY)
    token = run(PIKO, "token", "new", "--admin", f"--key-file={scratch}/key").strip()
    admin = {"admin": {"auth": {"hmac_secret_key": KEY}, "open_probes": True}}
    document = {"proxy": {"endpoints": {f"e{n}": entry(f"e{n}") for n in range(ENTRIES)}}}
    port = free_port()
    start("redis", "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", scratch)
    wait_for("the store listens", partial(is_listening, port))
    config = admin | {"store": {"url": f"redis://127.0.0.1:{port}"}, "dynamic": {"store": True}}
    nodes: list[Node] = []
    for n in range(NODES):
        nodes.append(Node(f"node{n}", nodes[0] if nodes else None, config, [f"--data-dir={scratch}/data{n}"]))
    from_file = Node("file", config=admin | document)
    wait_for("the nodes have joined", lambda: len(call(nodes[0], token, "GET", "/status/config")["nodes"]) == NODES)
    call(nodes[0], token, "PUT", "/config", document)
    versions = iter(range(1, 10_000))

    def write() -> float:
        """Return the milliseconds until every node has confirmed it."""
        version, started = next(versions), time.monotonic()
        written = call(nodes[version % NODES], token, "PUT", "/config/endpoints/e0", entry("e0", version))
        assert [node["applied"] for node in written["nodes"]] == [True] * NODES and written["changes"], written
        return 1000 * (time.monotonic() - started)

    rounds = Rounds(["write", "reload"])
    for _ in range(count):
        before = [cpu(node.process) for node in [from_file, *nodes]]
        write()
        call(from_file, token, "POST", "/reload")
        reload, *writes = (
            1000 * (cpu(node.process) - at) for node, at in zip([from_file, *nodes], before, strict=True)
        )
        rounds.add("write", max(writes))
        rounds.add("reload", reload)
    yield compare(
        "CPU of a `PUT` on the busiest node, against a reload (ms)", rounds, "write", "reload", ".0f", "≤ 0.1"
    )

    origin = start_origin()[0]
    agent("agent", nodes[0].upstream, *(f"e{n}/127.0.0.1:{origin}" for n in (0, 1)))
    proxy = nodes[1].proxy
    wait_for("the agent listens", lambda: all(get(proxy, "/", {"x-piko-endpoint": f"e{n}"})[0] == 200 for n in (0, 1)))
    with steady_load(proxy, [f"Host: e{n}.example.org" for n in (0, 1)], 8) as failed:
        memory = rss(nodes[0].process)
        times = [write() for _ in range(WRITES)]
    spread = f"{statistics.median(times):.0f} / {max(times):.0f}"
    yield "A `PUT` under load, until three nodes confirm it (median / maximum, ms)", spread, "", "", "≤ 1,000"
    yield f"Failed requests during {WRITES} writes", failed[0], "", "", "0"
    yield (
        "A node's memory after them, against before (MiB)",
        f"{rss(nodes[0].process) >> 10}",
        f"{memory >> 10}",
        "",
        "",
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="rounds per comparison (default: 10)")
    options = parser.parse_args()
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    with printed_rows() as rows:
        rows += measure(options.rounds)


if __name__ == "__main__":
    main()
