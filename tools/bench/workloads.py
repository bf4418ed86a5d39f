"""The two requests of the comparison and their services."""

import functools
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from parts import PIKO, free_port, get, scratch, start, wait_for
from wan.link import LOCAL

DOMAIN = "bench.test"
REALISTIC_BODY_BYTES = 4096
#: With `Host`, a dozen.
BROWSER_HEADERS = {
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0 Safari/537.36",
    "Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8",
    "Accept-Encoding": "gzip, deflate, br, zstd",
    "Accept-Language": "en-US,en;q=0.9",
    "Cookie": "session=7c1f0b6e52d94a3f8e0d6b1a9c4f2e57b83d0a61c95e4f72; theme=dark; _ga=GA1.2.1403921874.1735200000",
    "Referer": f"https://www.{DOMAIN}/orders",
    "Sec-CH-UA": '"Chromium";v="140", "Not=A?Brand";v="24"',
    "Sec-CH-UA-Platform": '"Linux"',
    "Sec-Fetch-Dest": "document",
    "Sec-Fetch-Mode": "navigate",
    "Sec-Fetch-Site": "same-site",
}


@dataclass(frozen=True)
class Workload:
    #: With TLS from the client and on the tunnel, browser headers and access logs.
    realistic: bool
    endpoints: tuple[str, ...]
    body_bytes: int

    @property
    def hosts(self) -> list[str]:
        return [f"{endpoint}.{DOMAIN}" for endpoint in self.endpoints]

    def request(self, host: str) -> str:
        path, headers = ("/orders/1042?tab=items", BROWSER_HEADERS) if self.realistic else ("/", {})
        lines = [f"GET {path} HTTP/1.1", f"Host: {host}", *(f"{name}: {value}" for name, value in headers.items())]
        return "\r\n".join([*lines, "", ""])


SMALL = Workload(False, ("bench",), len("Hello, World!"))
REALISTIC = Workload(True, tuple(f"app-{n}" for n in range(1000)), REALISTIC_BODY_BYTES)


@dataclass(frozen=True)
class Target:
    """A running system, as the client sees it."""

    workload: Workload
    port: int
    #: The hosts that requests go to in turn. The first is the TLS server name.
    hosts: list[str]
    #: The processes whose CPU time counts.
    processes: list[subprocess.Popen[bytes]]


@functools.cache
def certificate() -> tuple[Path, Path]:
    """Return a self-signed certificate for every endpoint, loopback and the emulated link, and its key."""
    cert, key = scratch / "wildcard.pem", scratch / "wildcard.pem.key"
    args = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2".split()
    names = f"DNS:{DOMAIN},DNS:*.{DOMAIN},IP:127.0.0.1,IP:{LOCAL}"
    args += ["-subj", f"/CN={DOMAIN}", "-addext", f"subjectAltName={names}"]
    args += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", str(key), "-out", str(cert)]
    subprocess.run(["openssl", *args], check=True, capture_output=True)
    return cert, key


def start_service(workload: Workload, tls: bool = False) -> int:
    """Return the port of a new service. A shared one would let a system that reconnects use up another's ports."""
    port: int = free_port()
    plain = free_port() if tls else port
    if workload.realistic:
        body, config = scratch / "body.html", scratch / f"service-{port}.cfg"
        body.write_text("x" * workload.body_bytes)
        config.write_text(f"""
global
  nbthread 1
  maxconn 8000
defaults
  mode http
  timeout client 10m
frontend service
  bind 127.0.0.1:{plain}
  {f"bind 127.0.0.1:{port} ssl crt {certificate()[0]}" if tls else ""}
  http-request return status 200 content-type text/html file {body} hdr cache-control private hdr vary cookie
""")
        start(f"service-{port}", shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config)
    else:
        start(f"service-{port}", PIKO, "bench", "origin", "--bind", f"127.0.0.1:{port}")
    wait_for("the service responds", lambda: get(plain)[0] == 200)
    return port
