"""Plugins and large bodies: a download through a transform, and small requests beside maximal ones."""

import json
import random
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from load import Load, wrk
from parts import HEADERS, ROOT, Node, agent, free_port, get, nginx, rss, scratch, stop_all, wait_for
from report import Rounds
from targets import Row, compare

#: The endpoint that `wrk` names.
ENDPOINT = HEADERS["x-piko-endpoint"]
DOWNLOAD_BYTES = 100_000_000
MAX_BODY = 16 << 20
#: Concurrent maximal bodies.
SENDERS = 12


def start_node() -> Node:
    """Serve `plain` without a plugin, `same` through a transform, and the default endpoint through body-router."""
    (scratch / "large").write_bytes(bytes(DOWNLOAD_BYTES))
    origin = free_port()
    nginx("origin", origin, origin, server=f"location = /large {{ root {scratch}; }} location = / {{ return 200; }}")
    transform = {"name": "a", "path": str(ROOT / "tests/plugins/streams.wasm"), "config": "a", "endpoints": ["same"]}
    router = {
        "name": "router",
        "path": "builtin:body-router",
        "endpoints": [ENDPOINT],
        "max_body": MAX_BODY,
        "config": {"field": "model", "routes": {"small": "plain"}, "default": "plain"},
    }
    node = Node("node", config={"plugins": [transform, router]})
    agent("agent", node.upstream, *(f"{name}/127.0.0.1:{origin}" for name in ("plain", "same")))
    wait_for("endpoints respond", lambda: get(node.proxy, "/", {"x-piko-endpoint": "same"})[0] == 200)
    return node


def curl(node: Node, endpoint: str, path: str, *options: str) -> list[float]:
    """Return the bytes received and the bytes per second. Exits if the request fails."""
    command = ["curl", "-fsS", "-o", "/dev/null", "-w", "%{size_download} %{speed_download}", *options]
    command += ["-H", f"x-piko-endpoint: {endpoint}", f"http://127.0.0.1:{node.proxy}{path}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    if done.returncode:
        sys.exit(f"a request to {endpoint} failed: {done.stderr}")
    return [float(word) for word in done.stdout.split()]


def measure_transform(node: Node, count: int) -> Iterator[Row]:
    endpoints = ["same", "plain"]
    rates, before = Rounds(endpoints), rss(node.process)
    for _ in range(3 * count):
        for endpoint in random.sample(endpoints, len(endpoints)):
            size, speed = curl(node, endpoint, "/large", "-H", "x-a-response: same")
            if size != DOWNLOAD_BYTES:
                sys.exit(f"{endpoint} sent {size:,.0f} bytes")
            rates.add(endpoint, speed / 1e6)
    yield compare("Download through a transform, against none (MB/s)", rates, "same", "plain", ",.0f", "≥ 0.7")
    yield "Growth of the node's memory meanwhile (MiB)", f"{(rss(node.process) - before) / 1024:.1f}", "", "", ""


def measure_fairness(node: Node, count: int, seconds: int) -> Iterator[Row]:
    body = scratch / "body.json"
    body.write_text(json.dumps({"tokens": [1] * (MAX_BODY // 3 - 20), "model": "large"}))
    upload = ("--interface", "127.0.0.2", "--json", f"@{body}")
    latencies = Rounds(["beside", "alone"])
    for _ in range(count):
        latencies.add("alone", wrk(node.proxy, seconds, connections=4, post=64).p99)
        with ThreadPoolExecutor(1 + SENDERS) as threads:
            probe = threads.submit(wrk, node.proxy, seconds, connections=4, post=64)
            senders = [threads.submit(send_until, probe, node, upload) for _ in range(SENDERS)]
        for sender in senders:
            sender.result()
        latencies.add("beside", probe.result().p99)
    yield compare("p99 of small requests beside maximal bodies (µs)", latencies, "beside", "alone", ",.0f", "")


def send_until(probe: Future[Load], node: Node, upload: tuple[str, ...]) -> None:
    while not probe.done():
        curl(node, ENDPOINT, "/", *upload)


def measure_bodies(count: int, seconds: int) -> Iterator[Row]:
    node = start_node()
    yield from measure_transform(node, count)
    yield from measure_fairness(node, count, seconds)
    stop_all()
