"""The tunnels of other projects, as configured for the comparison. They listen on loopback by default."""

import itertools
import json
import subprocess
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path

from parts import NGINX_POOL, free_port, get, scratch, start, wait_for
from systems import Configurations, start_nginx, tls_flags
from workloads import DOMAIN, Target, Workload, certificate, start_service

#: frp's default, and one spare connection for each client connection of the largest load.
FRP_POOL_COUNTS = (1, 256)


def is_listening(port: int) -> bool:
    """Read the kernel's table, because iperf3 would take a probe for a client."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    return any(row[1].endswith(f":{port:04X}") and row[3] == "0A" for row in rows)


def write_json(name: str, config: object) -> Path:
    file: Path = scratch / f"{name}.json"
    file.write_text(json.dumps(config))
    return file


def go_piko(binary: Path, workload: Workload) -> Configurations:
    return {"fixed": partial(start_go_piko, binary, workload)}


def start_go_piko(binary: Path, workload: Workload) -> Target:
    service = start_service(workload)
    ports = {name: free_port() for name in ("proxy", "upstream", "admin", "cluster.gossip")}
    flags = [f"--{name}.bind-addr=127.0.0.1:{port}" for name, port in ports.items()] + tls_flags(workload)
    # Releases before 0.9.0 send usage reports by default.
    if "--usage.disable" in subprocess.check_output([binary, "server", "--help"], text=True):
        flags.append("--usage.disable")
    # By default its access log has every header, which costs more than the lines that the others write.
    access_log = {
        "level": "info",
        "disable": not workload.realistic,
        "request_headers": {"allow_list": ["user-agent"]},
        "response_headers": {"allow_list": ["content-length"]},
    }
    config = write_json(f"go-server-{service}", {"proxy": {"access_log": access_log}})
    server = start(config.stem, binary, "server", f"--config.path={config}", *flags)
    wait_for("Go Piko's server is ready", lambda: get(ports["admin"], "/ready")[0] == 200)
    listener = {
        "addr": f"127.0.0.1:{service}",
        "timeout": "15s",
        "access_log": access_log,
        "http_client": {"max_idle_conns": NGINX_POOL, "disable_compression": True},
    }
    connect: dict[str, object] = {"url": f"http://127.0.0.1:{ports['upstream']}"}
    if workload.realistic:
        connect = {"url": f"https://127.0.0.1:{ports['upstream']}", "tls": {"root_cas": str(certificate()[0])}}
    listeners = [{"endpoint_id": endpoint, **listener} for endpoint in workload.endpoints]
    config = write_json(f"go-agent-{service}", {"connect": connect, "listeners": listeners})
    agent = start(config.stem, binary, "agent", "start", f"--config.path={config}")
    return Target(workload, ports["proxy"], workload.hosts, [server, agent])


def frp(directory: Path, workload: Workload) -> Configurations:
    """frps does not terminate a client's TLS, so either frpc or a proxy in front has to."""
    modes = {"`http`": start_frp_http}
    if workload.realistic:
        modes = {"`https2http`": start_frp_https, "`http` behind NGINX": start_frp_http}
    return {
        f"{mode}, `tcpMux` {'on' if mux else 'off'}, `poolCount` {pool}": partial(run, directory, mux, pool, workload)
        for (mode, run), mux, pool in itertools.product(modes.items(), (True, False), FRP_POOL_COUNTS)
    }


def frp_tcp(directory: Path, workload: Workload) -> Configurations:
    """`poolCount` only matters for new connections, and here they last as long as the client's."""
    return {
        f"`tcpMux` {'on' if mux else 'off'}": partial(start_frp_tcp, directory, mux, workload) for mux in (True, False)
    }


def start_frp_http(directory: Path, mux: bool, pool: int, workload: Workload) -> Target:
    service, port = start_service(workload), free_port()
    proxies = [{"name": host, "type": "http", "customDomains": [host], "localPort": service} for host in workload.hosts]
    processes = start_frp(directory, mux, pool, workload, {"vhostHTTPPort": port}, proxies)
    if workload.realistic:
        port, workers = start_nginx(1, workload, port)
        processes += workers
    return Target(workload, port, workload.hosts, processes)


def start_frp_https(directory: Path, mux: bool, pool: int, workload: Workload) -> Target:
    service, port = start_service(workload), free_port()
    cert, key = certificate()
    plugin = {"type": "https2http", "localAddr": f"127.0.0.1:{service}", "crtPath": str(cert), "keyPath": str(key)}
    proxies = [{"name": host, "type": "https", "customDomains": [host], "plugin": plugin} for host in workload.hosts]
    processes = start_frp(directory, mux, pool, workload, {"vhostHTTPSPort": port}, proxies)
    # It routes a connection by its server name, and wrk has one name for all connections.
    return Target(workload, port, workload.hosts[:1], processes)


def start_frp_tcp(directory: Path, mux: bool, workload: Workload) -> Target:
    service, port = start_service(workload, tls=workload.realistic), free_port()
    proxies = [{"name": "service", "type": "tcp", "remotePort": port, "localPort": service}]
    return Target(workload, port, workload.hosts, start_frp(directory, mux, 1, workload, {}, proxies))


def start_frp(
    directory: Path, mux: bool, pool: int, workload: Workload, ports: Mapping[str, int], proxies: object
) -> list[subprocess.Popen[bytes]]:
    control = free_port()
    cert, key = map(str, certificate())
    transport = {"tcpMux": mux, "maxPoolCount": pool, "tls": {"certFile": cert, "keyFile": key}}
    settings = {"bindAddr": "127.0.0.1", "proxyBindAddr": "127.0.0.1", "bindPort": control, **ports}
    config = write_json(f"frps-{control}", {**settings, "transport": transport, "log": {"level": "warn"}})
    server = start(config.stem, directory / "frps", "-c", config)
    wait_for("frps listens", partial(is_listening, control))
    tls = {"enable": True, "trustedCaFile": cert, "serverName": DOMAIN} if workload.realistic else {"enable": False}
    transport = {"tcpMux": mux, "poolCount": pool, "tls": tls}
    settings = {"serverAddr": "127.0.0.1", "serverPort": control, "proxies": proxies}
    config = write_json(f"frpc-{control}", {**settings, "transport": transport, "log": {"level": "warn"}})
    # frpc would use a forward proxy even for loopback.
    return [server, start(config.stem, directory / "frpc", "-c", config, env={"http_proxy": ""})]


def rathole(binary: Path, workload: Workload) -> Configurations:
    def run() -> Target:
        service = start_service(workload, tls=workload.realistic)
        public, processes = start_rathole(binary, {"service": service}, tls=workload.realistic)
        return Target(workload, public["service"], workload.hosts, processes)

    return {"fixed": run}


def start_rathole(
    binary: str | Path,
    services: dict[str, int],
    tls: bool = False,
    host: str = "127.0.0.1",
    client_host: Callable[[], AbstractContextManager[None]] = nullcontext,
) -> tuple[dict[str, int], list[subprocess.Popen[bytes]]]:
    """Return the public port of each service, and the server and the client."""
    public: dict[str, int] = {name: free_port() for name in services}
    control, processes = free_port(), []
    for role, own_key, service_key, ports in (
        ("server", "bind_addr", "bind_addr", public),
        ("client", "remote_addr", "local_addr", services),
    ):
        lines = [f"[{role}]", f'{own_key} = "{host}:{control}"', 'default_token = "bench"']
        if tls:
            lines += [f"[{role}.transport]", 'type = "tls"', f"[{role}.transport.tls]", *rathole_tls(role)]
        for name, port in ports.items():
            lines += [f"[{role}.services.{name}]", f'{service_key} = "127.0.0.1:{port}"', "nodelay = true"]
        # It watches the directory of its configuration, and would wake for every line of a log there.
        config = scratch / f"rathole-{role}-{control}" / "config.toml"
        config.parent.mkdir()
        config.write_text("\n".join(lines) + "\n")
        with client_host() if role == "client" else nullcontext():
            processes.append(start(config.parent.name, binary, f"--{role}", config, env={"RUST_LOG": "warn"}))
        if role == "server":
            wait_for("rathole listens", partial(is_listening, control))
    wait_for("rathole opens its ports", lambda: all(map(is_listening, public.values())))
    return public, processes


def rathole_tls(role: str) -> list[str]:
    cert, key = certificate()
    if role == "client":
        return [f'trusted_root = "{cert}"', f'hostname = "{DOMAIN}"']
    identity = scratch / "identity.p12"
    args = ["-export", "-in", str(cert), "-inkey", str(key), "-out", str(identity), "-passout", "pass:bench"]
    subprocess.run(["openssl", "pkcs12", *args], check=True, capture_output=True)
    return [f'pkcs12 = "{identity}"', 'pkcs12_password = "bench"']
