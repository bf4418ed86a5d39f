"""The services behind every system, and the keys that all systems share."""

import functools
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

from parts import NGINX, free_port, scratch, start, wait_for

Process = subprocess.Popen[bytes]
FILES = scratch / "www"


def wait_for_port(port: int) -> None:
    def accepts() -> bool:
        with socket.create_connection(("127.0.0.1", port), 5):
            return True

    wait_for(f"port {port} is open", accepts)


def openssl(command: str, data: bytes = b"") -> bytes:
    args = ["openssl", *command.split()]
    return subprocess.run(args, input=data, cwd=scratch, capture_output=True, check=True).stdout


@functools.cache
def key_pair(kind: str = "ec") -> dict[str, str]:
    """Return the `cert` and `key` files for loopback. The key has the name that HAProxy looks for."""
    algorithm = "rsa:2048" if kind == "rsa" else "ec -pkeyopt ec_paramgen_curve:P-256"
    names = "-subj /CN=bench -addext subjectAltName=IP:127.0.0.1"
    openssl(f"req -x509 -nodes -newkey {algorithm} {names} -keyout {kind}.pem.key -out {kind}.pem")
    return {"cert": f"{scratch}/{kind}.pem", "key": f"{scratch}/{kind}.pem.key"}


def nginx(port: int, http: str, workers: int = 1) -> list[Process]:
    """Each worker is a process without a master, so that none can outlive the run."""
    config = scratch / f"nginx-{port}.conf"
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    config.write_text(f"""
user root; daemon off; master_process off; pid {config}.pid; error_log stderr; events {{ worker_connections 4096; }}
http {{
  access_log off; keepalive_requests 100000000; client_max_body_size 0;
  {"".join(f"{kind}_temp_path {config}.temp;" for kind in kinds)} {http}
}}""")
    processes = [start(f"nginx-{port}-{n}", NGINX, "-c", config, "-e", "stderr") for n in range(workers)]
    wait_for_port(port)
    return processes


def haproxy(body: str, tuning: str = "", bind: str = "", mode: str = "http") -> tuple[int, Process]:
    port = free_port()
    config = scratch / f"haproxy-{port}.cfg"
    config.write_text(f"""
global
  maxconn 2000
  {tuning}
defaults
  mode {mode}
  timeout connect 10s
  timeout client 10m
  timeout server 10m
listen main
  bind 127.0.0.1:{port} {bind}
  {body}
""")
    process = start(f"haproxy-{port}", shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", config)
    wait_for_port(port)
    return port, process


@functools.cache
def services() -> dict[str, int]:
    """Return the port of each endpoint's service. Except for `app`, the endpoint is also the path."""
    FILES.mkdir()
    for name, size in (("1k", 1 << 10), ("100k", 100 << 10), ("4m", 4 << 20)):
        (FILES / name).write_bytes(os.urandom(size))
    (FILES / "page.html").write_bytes(Path(subprocess.__file__).read_bytes()[:50_000])
    files, events = free_port(), free_port()
    introspect = """location /introspect { default_type application/json; return 200 '{"active":true,"sub":"a"}'; }"""
    nginx(files, f"sendfile on; server {{ listen 127.0.0.1:{files}; root {FILES}; index 1k; {introspect} }}")
    upload, _ = haproxy("option http-buffer-request\n  http-request return status 200", "tune.bufsize 262144")
    start("events", sys.executable, Path(__file__).with_name("events.py"), events)
    wait_for_port(events)
    return {"app": files, "upload": upload, "events": events}
