"""Plugins and large bodies: a download through a transform, and the latency and memory that maximal uploads cost."""

import http.client
import json
import random
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing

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
    # `return` alone would respond before it has read an upload.
    locations = f"""
        location = /large {{ root {scratch}; }}
        location = / {{ return 200; }}
        location = /upload {{
            proxy_request_buffering on; client_body_buffer_size {MAX_BODY};
            proxy_pass_request_body off; proxy_set_header Content-Length ""; proxy_pass http://next/;
        }}"""
    nginx("origin", origin, origin, server=locations)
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


def maximal_body() -> bytes:
    return json.dumps({"tokens": [1] * (MAX_BODY // 3 - 20), "model": "large"}).encode()


def measure_fairness(node: Node, count: int, seconds: int) -> Iterator[Row]:
    body = scratch / "body.json"
    body.write_bytes(maximal_body())
    upload = ("--interface", "127.0.0.2", "--json", f"@{body}")
    endpoints = [ENDPOINT, "plain"]
    latencies = Rounds(endpoints)
    for _ in range(count):
        for endpoint in random.sample(endpoints, len(endpoints)):
            with ThreadPoolExecutor(1 + SENDERS) as threads:
                probe = threads.submit(wrk, node.proxy, seconds, connections=4, post=64)
                senders = [threads.submit(send_until, probe, node, endpoint, upload) for _ in range(SENDERS)]
            for sender in senders:
                sender.result()
            latencies.add(endpoint, probe.result().p99)
    what = "p99 of small requests beside maximal bodies, against the same uploads without a plugin (µs)"
    yield compare(what, latencies, ENDPOINT, "plain", ",.0f", "≤ 3")


def send_until(probe: Future[Load], node: Node, endpoint: str, upload: tuple[str, ...]) -> None:
    while not probe.done():
        curl(node, endpoint, "/upload", *upload)


def upload_together(node: Node, endpoint: str, body: bytes) -> None:
    """Hold back the last byte of each upload, so that a plugin buffers all of them at once."""
    headers = {"x-piko-endpoint": endpoint, "content-type": "application/json", "content-length": str(len(body))}
    clients = [http.client.HTTPConnection("127.0.0.1", node.proxy, timeout=120) for _ in range(SENDERS)]
    with ExitStack() as stack:
        for client in clients:
            stack.enter_context(closing(client)).request("POST", "/upload", memoryview(body)[:-1], headers)
        for client in clients:
            client.send(body[-1:])
        if (statuses := {client.getresponse().status for client in clients}) != {200}:
            sys.exit(f"uploads to {endpoint} got {statuses}")


def memory_without_instances(node: Node) -> float:
    """Return the node's resident bytes, less the linear memory of its plugins."""
    before: int = rss(node.process)
    instances = re.findall(rb"(?m)^piko_plugin_memory_bytes\S* (\S+)", get(node.admin, "/metrics")[1])
    after: int = rss(node.process)
    return 1024 * min(before, after) - sum(map(float, instances))


def measure_buffers(count: int) -> Iterator[Row]:
    body, mib = maximal_body(), Rounds([ENDPOINT, "plain", "bodies"])
    for _ in range(count):
        mib.add("bodies", SENDERS * len(body) / 2**20)
        for endpoint in (ENDPOINT, "plain"):
            # A new node, because an allocator keeps what an earlier round has freed.
            node = start_node()
            peak = before = memory_without_instances(node)
            with ThreadPoolExecutor(1) as threads:
                uploads = threads.submit(upload_together, node, endpoint, body)
                while not uploads.done():
                    peak = max(peak, memory_without_instances(node))
                    time.sleep(0.01)
            uploads.result()
            mib.add(endpoint, (peak - before) / 2**20)
            stop_all()
    what = "Growth of the node's memory without instances, against the bytes buffered (MiB)"
    yield compare(what, mib, ENDPOINT, "bodies", ",.0f", "≤ 1.5")
    yield "Growth for the same uploads without a plugin (MiB)", f"{mib.of('plain'):,.0f}", "", "", ""


def measure_bodies(count: int, seconds: int) -> Iterator[Row]:
    node = start_node()
    yield from measure_transform(node, count)
    yield from measure_fairness(node, count, seconds)
    stop_all()
    yield from measure_buffers(count)
