"""Piko and NGINX, as configured for the comparison."""

import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path

from parts import Node, agent, free_port, nginx, scratch
from workloads import Target, Workload, certificate, start_service

#: The configurations of a system that calibration chooses from. Each function starts one.
Configurations = dict[str, Callable[[], Target]]
NGINX_WORKERS = {"1 worker": 1, "2 workers": 2}


def piko(binary: Path, workload: Workload) -> Configurations:
    return {"defaults": partial(start_piko, binary, workload)}


def start_piko(binary: Path, workload: Workload) -> Target:
    service, realistic = start_service(workload), workload.realistic
    node = Node(f"node-{service}", flags=tls_flags(workload), logs=realistic, binary=binary)
    listeners = [f"{endpoint}/127.0.0.1:{service}" for endpoint in workload.endpoints]
    scheme, flags = ("https", [f"--connect.tls.root-cas={certificate()[0]}"]) if realistic else ("http", [])
    behind = agent(
        f"agent-{service}", node.upstream, *listeners, flags=flags, logs=realistic, binary=binary, scheme=scheme
    )
    return Target(workload, node.proxy, workload.hosts, [node.process, behind])


def tls_flags(workload: Workload) -> list[str]:
    """Return the TLS flags of a node, which are also those of Go Piko's server."""
    if not workload.realistic:
        return []
    cert, key = certificate()
    return [flag for port in ("proxy", "upstream") for flag in (f"--{port}.tls.cert={cert}", f"--{port}.tls.key={key}")]


def nginx_hops(workload: Workload) -> Configurations:
    return {label: partial(start_nginx_hops, workers, workload) for label, workers in NGINX_WORKERS.items()}


def start_nginx_hops(workers: int, workload: Workload) -> Target:
    inner, inner_workers = start_nginx(workers, workload, start_service(workload))
    outer, outer_workers = start_nginx(workers, workload, inner, "https" if workload.realistic else "http")
    return Target(workload, outer, workload.hosts, outer_workers + inner_workers)


def start_nginx(
    workers: int, workload: Workload, upstream: int, scheme: str = "http"
) -> tuple[int, list[subprocess.Popen[bytes]]]:
    """Return the port and the workers of one hop.

    Each worker is a process without a master. With `reuseport` that is equivalent, and none can outlive the run.
    """
    port = free_port()
    listen, server, http = "reuseport", "", ""
    if workload.realistic:
        cert, key = certificate()
        listen += " ssl"
        server = f"server_name {' '.join(workload.hosts)};"
        server += f" access_log {scratch}/nginx-{port}.access combined buffer=64k flush=1s;"
        # NGINX skips the lookup by name if a port has only one server.
        http = f"""
  ssl_certificate {cert}; ssl_certificate_key {key}; ssl_protocols TLSv1.3; proxy_ssl_protocols TLSv1.3;
  proxy_buffer_size 16k; proxy_buffers 8 16k; server_names_hash_max_size 8192; server_names_hash_bucket_size 128;
  server {{ listen 127.0.0.1:{port}; return 404; }}"""
    return port, [nginx(f"nginx-{port}-{n}", port, upstream, listen, server, http, scheme) for n in range(workers)]
