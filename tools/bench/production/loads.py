"""Open endpoints, beside NGINX and HAProxy."""

import re
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from parts import cpu, scratch
from plugins import capture

from production.chains import HOST, Chain, client_context, haproxy_hops, nginx_hops, piko, scope
from production.rounds import Options, interleave
from production.services import FILES, services

PEERS = ("NGINX", "HAProxy")
HTTP1, HTTP2 = ("--h1", "-c32"), ("-c8", "-m8")
#: Loads at a fixed rate take longer, and vary less.
PACED_ROUNDS = 3
#: h2load abandons its last requests, so NGINX starts each round with TLS handshakes between its hops.
WARM_UP_MS = 500


@dataclass(frozen=True)
class Load:
    name: str
    path: str
    #: For h2load.
    flags: tuple[str, ...]
    #: It sets its own rate and length, so only the CPU time counts.
    is_paced: bool = False

    def measure(self, chain: Chain, seconds: float) -> tuple[float, float]:
        def sample() -> tuple[float, float]:
            return sum(map(cpu, chain.processes)), time.monotonic()

        length = [] if self.is_paced else [f"--warm-up-time={WARM_UP_MS}ms", f"-D{round(seconds * 1000)}ms"]
        endpoint = f"-Hx-piko-endpoint:{self.path if self.path in services() else 'app'}"
        url = f"https://127.0.0.1:{chain.port}/{self.path}"
        args = ["timeout", "--foreground", "120", "h2load", *length, *self.flags, endpoint, url]
        before = sample()
        with subprocess.Popen(args, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as h2load:
            if self.is_paced:
                output, after = h2load.communicate()[0], sample()
            else:
                time.sleep(WARM_UP_MS / 1000)
                before = sample()
                time.sleep(seconds)
                after, output = sample(), h2load.communicate()[0]
        all_succeeded = re.search(r"[1-9]\d* succeeded, 0 failed, 0 errored.*\n.* 0 3xx, 0 4xx, 0 5xx", output)
        if h2load.returncode or not all_succeeded:
            sys.exit(f"{self.name}: requests through {chain.system} failed; logs are in {scratch}\n{output}")
        used, elapsed = (end - start for start, end in zip(before, after, strict=True))
        rate = float(capture(r"([\d.]+) req/s", output)[1])
        done = int(capture(r"(\d+) succeeded", output)[1]) if self.is_paced else rate * elapsed
        return rate, used / done * 1e6


SMALL_HTTP2 = Load("1 kB, HTTP/2", "1k", HTTP2)
COMMON = [
    Load("1 kB, HTTP/1.1", "1k", HTTP1),
    SMALL_HTTP2,
    Load("1 kB, one connection", "1k", ("--h1", "-c1")),
    Load("100 kB, HTTP/1.1", "100k", HTTP1),
    Load("100 kB, HTTP/2", "100k", HTTP2),
    Load("4 MB, HTTP/2", "4m", ("-c4",)),
    Load("100 kB upload", "upload", (*HTTP1, f"-d{FILES}/100k")),
    Load("event streams", "events", ("--h1", "-c100", "-n100"), is_paced=True),
]
HANDSHAKES = Load("handshakes", "1k", ("--h1", "-c300", "-n300", "-r3", "--rate-period=10ms"), is_paced=True)
GZIP = Load("50 kB page", "page.html", (*HTTP1, "-Haccept-encoding:gzip"))


@dataclass(frozen=True)
class Setup:
    loads: list[Load]
    hops: int = 2
    #: The type of the first hop's key.
    key: str = "ec"
    #: Whether the peers add the same forwarding headers and request ID as a node.
    peers_add_headers: bool = True

    def start(self, options: Options) -> dict[str, Chain]:
        chains = {"Piko": piko(self.hops, self.key)}
        if not options.is_training:
            chains["NGINX"] = nginx_hops(self.hops, self.key, adds_headers=self.peers_add_headers)
            chains["HAProxy"] = haproxy_hops(self.hops, self.key, adds_headers=self.peers_add_headers)
        for name, binary in options.other_builds.items():
            chains[name] = piko(self.hops, self.key, binary=binary)
        return chains


SETUPS = {
    "Direct": Setup(COMMON),
    "Peers without added headers": Setup([SMALL_HTTP2], peers_add_headers=False),
    "Relayed": Setup(COMMON, hops=3),
    "P-256": Setup([HANDSHAKES]),
    "RSA": Setup([HANDSHAKES], key="rsa"),
}


def head(options: Options) -> tuple[str, ...]:
    ratios = (f"{what} ÷ {system}" for system in (*PEERS, *options.other_builds) for what in ("Rate", "CPU"))
    return ("Load", "Requests/s", "CPU µs", *ratios)


def row(name: str, load: Load, chains: dict[str, Chain], options: Options) -> list[str]:
    systems = {system: partial(load.measure, chain) for system, chain in chains.items()}
    rounds = min(options.rounds, PACED_ROUNDS) if load.is_paced else options.rounds
    rates, times = interleave(systems, rounds, options.seconds)
    cells = [name, "" if load.is_paced else f"{rates.of('Piko'):,.0f}", f"{times.of('Piko'):,.0f}"]
    for peer in (*PEERS, *options.other_builds):
        cells.append(rates.ratio_with_error("Piko", peer) if peer in chains and not load.is_paced else "")
        cells.append(f"{times.ratio('Piko', peer):.2f}" if peer in chains else "")
    return cells


def gzip_row(options: Options) -> list[str]:
    """zlib and zlib-ng number their levels differently, so NGINX gets the level with the closest output size."""

    def size(chain: Chain) -> int:
        return len(chain.get(f"/{GZIP.path}", {"Accept-Encoding": "gzip"})[1])

    ours = piko(proxy={"endpoints": {"app": {"compress": True}}})
    levels = {level: nginx_hops(gzip_level=level) for level in range(3, 7)}
    level = min(levels, key=lambda level: abs(size(levels[level]) - size(ours)))
    name = f"gzip: {GZIP.name} to {size(ours):,} bytes; NGINX at level {level}, {size(levels[level]):,}"
    return row(name, GZIP, {"Piko": ours, "NGINX": levels[level]}, options)


def rows(options: Options) -> Iterator[list[str]]:
    for name, setup in SETUPS.items():
        if options.is_training and not setup.peers_add_headers:
            continue
        if chosen := [load for load in setup.loads if options.selects(f"{name}: {load.name}")]:
            with scope():
                chains = setup.start(options)
                yield from (row(f"{name}: {load.name}", load, chains, options) for load in chosen)
    if options.selects("gzip"):
        with scope():
            yield gzip_row(options)


def resumption(clients: int = 500) -> str:
    def visit(session: ssl.SSLSession | None) -> tuple[ssl.SSLSession | None, bool]:
        plain = socket.create_connection(("127.0.0.1", chain.port), 10)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(plain, server_hostname=HOST, session=session) as client:
            client.sendall(f"HEAD /1k HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            client.recv(4096)
            return client.session, bool(client.session_reused)

    with scope():
        chain, context = piko(), client_context()
        sessions = [visit(None)[0] for _ in range(clients)]
        return f"Of {clients} returning TLS clients, {sum(visit(session)[1] for session in sessions)} resume."
