#!/usr/bin/env python3
"""Measure public TCP ports against rathole, SNI passthrough, and many certificates. Prints a Markdown table.

docs/benchmarks-features.md describes the method. Set RATHOLE to the path of rathole, and PIKO to measure a binary other
than bin/piko. All traffic is on loopback.
"""

import argparse
import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from closed_loop import saturate
from many_certificates import write_certificates
from parts import PIKO, Node, certificate, cpu, free_port, get, scratch, start, stop_all, wait_for
from peers import is_listening, start_rathole
from plugins import capture, run
from report import Rounds
from targets import Row, compare, printed_rows
from workloads import Target, Workload

CONNECTIONS = 64
CERTIFICATES = 10_000
SERVER_NAME = "localhost"
#: Returns one figure.
Load = Callable[[], float]


@contextlib.contextmanager
def steady_load(port: int, headers: list[str], connections: int) -> Iterator[list[str]]:
    """Run one wrk for each header during the block. Afterwards the list holds the count of failed requests, as text."""
    commands = [["wrk", "-t1", f"-c{connections}", "-d600s", "-H", one, f"http://127.0.0.1:{port}/"] for one in headers]
    loads = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True) for command in commands]
    result: list[str] = []
    try:
        yield result
    finally:
        for load in loads:
            load.send_signal(signal.SIGINT)
    outputs = [load.communicate()[0] for load in loads]
    errors = " ".join(re.findall(r"(?:Socket errors|3xx responses):(.*)", "".join(outputs)))
    failed = sum(map(int, re.findall(r"\d+", errors)))
    total = sum(int(capture(r"(\d+) requests in", output)[1]) for output in outputs)
    result.append(f"{failed} of {total:,}")


def start_origin() -> tuple[int, int]:
    """Return the ports for HTTP and HTTPS."""
    plain, tls = free_port(), free_port()
    pem = scratch / "origin.pem"
    pem.write_text("".join(file.read_text() for file in certificate()))
    config = scratch / "origin.cfg"
    config.write_text(f"""
global
  nbthread 1
  maxconn 4000
defaults
  mode http
  timeout client 5m
frontend origin
  bind 127.0.0.1:{plain}
  bind 127.0.0.1:{tls} ssl crt {pem}
  http-request return status 200 content-type text/plain string ok
""")
    start("origin", shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config)
    wait_for("HAProxy responds", lambda: get(plain)[0] == 200)
    return plain, tls


def start_agent(node: Node, services: dict[str, int]) -> None:
    listeners = [
        {"endpoint_id": name, "protocol": "tcp", "addr": f"127.0.0.1:{port}"} for name, port in services.items()
    ]
    config = scratch / "agent.yaml"
    config.write_text(json.dumps({"connect": {"url": f"http://127.0.0.1:{node.upstream}"}, "listeners": listeners}))
    start("agent", PIKO, "agent", "start", f"--config.path={config}", "--access-log.disable=true", "--log.level=warn")
    wait_for("the agent listens", lambda: node.tunnels() >= len(services))


def start_piko(services: dict[str, int]) -> dict[str, int]:
    """Return the public port of each service."""
    public: dict[str, int] = {name: free_port() for name in services}
    node = Node("node", config={"proxy": {"endpoints": {name: {"port": port} for name, port in public.items()}}})
    start_agent(node, services)
    return public


def wrk(url: str, seconds: int, reconnect: bool = False) -> float:
    """Return requests per second. With `reconnect`, each has its own connection."""
    headers = ("-H", "Connection: close") if reconnect else ()
    output = run("wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}s", *headers, url)
    if errors := re.search(r"Socket errors:.*|Non-2xx.*", output):
        sys.exit(f"requests to {url} failed: {errors[0]}; logs are in {scratch}")
    rate = float(capture(r"Requests/sec:\s+([\d.]+)", output)[1])
    return rate or sys.exit(f"no request to {url} completed; use a release build, or raise --seconds")


def tls_requests(port: int, seconds: int) -> float:
    """Return requests per second after a warm-up, since wrk's handshakes can take most of a short round."""
    workload = Workload(realistic=True, endpoints=(), body_bytes=len("ok"))
    sample = saturate(Target(workload, port, [SERVER_NAME], []), CONNECTIONS, seconds)
    if sample["failed"]:
        sys.exit(f"{sample['failed']} requests to port {port} failed; logs are in {scratch}")
    return sample["rate"]


def iperf3(service: int, port: int, seconds: int, *flags: str) -> float:
    """Return the Gbit/s that the receiver saw. Each run has a new server, which no earlier run keeps busy."""
    server = start("iperf3", "iperf3", "--server", "--one-off", "--bind", "127.0.0.1", "--port", service)
    wait_for("iperf3 listens", partial(is_listening, service))
    output = run("iperf3", "--json", "--client", "127.0.0.1", "--port", str(port), "--time", str(seconds), *flags)
    server.kill()
    server.wait()
    report = json.loads(output)
    if "error" in report:
        sys.exit(f"iperf3 failed: {report['error']}; logs are in {scratch}")
    return float(report["end"]["sum_received"]["bits_per_second"]) / 1e9


def measure(what: str, loads: dict[str, Load], count: int, spec: str, target: str) -> Row:
    """Compare the first load with the second, if there is one."""
    names = list(loads)
    rounds = Rounds(names)
    for _ in range(count):
        for name in random.sample(names, len(names)):
            rounds.add(name, loads[name]())
    if len(names) == 1:
        return what, format(rounds.of(names[0]), spec), "–", "–", target
    return compare(what, rounds, names[0], names[1], spec, target)


def measure_tcp(count: int, seconds: int) -> Iterator[Row]:
    services: dict[str, int] = {"web": start_origin()[0], "bulk": free_port()}
    tunnels = {"piko": start_piko(services)}
    if binary := os.environ.get("RATHOLE"):
        tunnels["rathole"] = start_rathole(binary, services)[0]
    else:
        print("skipping the comparison with rathole: set RATHOLE to its path (cargo install rathole)", file=sys.stderr)
    urls = {name: f"http://127.0.0.1:{ports['web']}/" for name, ports in tunnels.items()}
    loads: dict[str, Load]
    for what, reconnect in (("Requests/s", False), ("New connections/s", True)):
        loads = {name: partial(wrk, url, seconds, reconnect) for name, url in urls.items()}
        yield measure(f"{what}, against rathole", loads, count, ",.0f", "≥ 1.0")
    for what, flags in (("Upload", []), ("Download", ["--reverse"])):
        loads = {
            name: partial(iperf3, services["bulk"], ports["bulk"], seconds, *flags) for name, ports in tunnels.items()
        }
        yield measure(f"{what}, against rathole (Gbit/s)", loads, count, ".2f", "≥ 1.2")


def measure_passthrough(count: int, seconds: int) -> Iterator[Row]:
    origin, port = start_origin()[1], free_port()
    cert, key = certificate()
    endpoints = {"port": {"port": port}, "sni": {"hosts": [SERVER_NAME], "tls": "passthrough"}}
    node = Node("node", config={"proxy": {"tls": {"cert": str(cert), "key": str(key)}, "endpoints": endpoints}})
    start_agent(node, dict.fromkeys(endpoints, origin))
    ports = {"sni": node.proxy, "port": port}
    loads: dict[str, Load] = {name: partial(tls_requests, at, seconds) for name, at in ports.items()}
    yield measure("SNI passthrough, against a TCP port (requests/s)", loads, count, ",.0f", "≥ 0.95")


def measure_certificates(count: int, seconds: int) -> Iterator[Row]:
    files = write_certificates(scratch, [f"site-{n:05}.example.com" for n in range(CERTIFICATES)])
    loads: dict[str, Load] = {}
    for name, certificates in (("many", files), ("one", files[-1:])):
        node = Node(name, config={"proxy": {"certificates": certificates}})
        loads[name] = partial(handshakes, node, seconds)
    yield measure(f"{CERTIFICATES:,} certificates, against one (handshakes/s)", loads, count, ",.0f", "≥ 0.95")


def handshakes(node: Node, seconds: int) -> float:
    """Return full handshakes per second of the node's CPU time, since this client would limit the rate itself.

    wrk resumes sessions, which selects no certificate.
    """
    context = ssl.create_default_context(cafile=scratch / "ca.pem")
    count, end, before = 0, time.monotonic() + seconds, cpu(node.process)
    while time.monotonic() < end:
        with socket.create_connection(("127.0.0.1", node.proxy), 10) as connection:
            context.wrap_socket(connection, server_hostname=f"site-{CERTIFICATES - 1:05}.example.com").close()
        count += 1
    return count / float(cpu(node.process) - before)


PARTS = {"tcp": measure_tcp, "passthrough": measure_passthrough, "certificates": measure_certificates}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=PARTS, help="run one part")
    parser.add_argument("--rounds", type=int, default=6, help="rounds per comparison (default: 6)")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each load (default: 1)")
    options = parser.parse_args()
    if options.rounds < 1 or not 1 <= options.seconds <= 60:
        parser.error("--rounds must be at least 1, and --seconds from 1 to 60")
    if not PIKO.is_file():
        parser.error(f"{PIKO} does not exist; `make piko` builds bin/piko")
    if (rathole := os.environ.get("RATHOLE")) and not shutil.which(rathole):
        parser.error(f"RATHOLE: {rathole} is not an executable file")
    with printed_rows() as rows:
        for name in [options.only] if options.only else PARTS:
            rows += PARTS[name](options.rounds, options.seconds)
            stop_all()


if __name__ == "__main__":
    main()
