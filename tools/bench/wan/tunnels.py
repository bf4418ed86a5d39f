"""The systems, with TLS and otherwise their defaults. Servers are on the local host, and agents on the remote one."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path

from parts import free_port, start, wait_for
from peers import is_listening, start_rathole, write_json
from workloads import DOMAIN, certificate

from wan.link import LOCAL, REMOTE, Link
from wan.traffic import ECHO_PORT, HOST, HTTP_PORT, Address

SYSTEMS = ("piko", "baseline", "frp", "frp-quic", "rathole", "direct")
LOOPBACK = "127.0.0.1"
TUNNEL_PORT = 7000


@dataclass(frozen=True)
class Entry:
    """Where clients connect."""

    http: Address
    echo: Address


@dataclass(frozen=True)
class Flags:
    """Settings of Piko other than its defaults."""

    node: tuple[str, ...] = ()
    agent: tuple[str, ...] = ()


def start_system(system: str, path: Path, link: Link, flags: Flags) -> Entry:
    if system == "direct":
        return Entry((REMOTE, HTTP_PORT), (REMOTE, ECHO_PORT))
    http, echo = free_port(), free_port()
    if system == "rathole":
        services = {"http": HTTP_PORT, "echo": ECHO_PORT}
        http, echo = start_rathole(path, services, tls=True, host=LOCAL, client_host=link.remote)[0].values()
    elif system in ("frp", "frp-quic"):
        start_frp(path, link, http, echo, "quic" if system == "frp-quic" else "tcp")
    else:
        start_piko(path, link, http, echo, flags)
    return Entry((LOOPBACK, http), (LOOPBACK, echo))


def start_piko(binary: Path, link: Link, http: int, echo: int, flags: Flags) -> None:
    cert, key = map(str, certificate())
    node = {
        "proxy": {"bind_addr": f"{LOOPBACK}:{http}", "endpoints": {"echo": {"port": echo}}},
        "upstream": {"bind_addr": f"{LOCAL}:{TUNNEL_PORT}", "tls": {"cert": cert, "key": key}},
    }
    private = [f"--{name}.bind-addr={LOOPBACK}:{free_port()}" for name in ("admin", "cluster.gossip", "cluster.peer")]
    process = start("node", binary, "server", f"--config.path={write_json('node', node)}", *private, *flags.node)
    wait_for("the node listens", lambda: process.poll() is not None or is_listening(TUNNEL_PORT))
    if process.returncode is not None:
        raise ChildProcessError(f"the node exited with {process.returncode}")
    agent = {
        "connect": {"url": f"https://{LOCAL}:{TUNNEL_PORT}", "tls": {"root_cas": cert}},
        "listeners": [
            {"endpoint_id": HOST.partition(".")[0], "addr": f"{LOOPBACK}:{HTTP_PORT}"},
            {"endpoint_id": "echo", "addr": f"{LOOPBACK}:{ECHO_PORT}", "protocol": "tcp"},
        ],
    }
    with link.remote():
        start("agent", binary, "agent", "start", f"--config.path={write_json('agent', agent)}", *flags.agent)


def start_frp(directory: Path, link: Link, http: int, echo: int, protocol: str) -> None:
    cert, key = map(str, certificate())
    server = {
        "bindAddr": LOCAL,
        "bindPort": TUNNEL_PORT,
        "quicBindPort": TUNNEL_PORT,
        "proxyBindAddr": LOOPBACK,
        "vhostHTTPPort": http,
        "transport": {"tls": {"certFile": cert, "keyFile": key}},
    }
    start("frps", directory / "frps", "-c", write_json("frps", server))
    wait_for("frps listens", partial(is_listening, http))
    client = {
        "serverAddr": LOCAL,
        "serverPort": TUNNEL_PORT,
        "transport": {"protocol": protocol, "tls": {"trustedCaFile": cert, "serverName": DOMAIN}},
        "proxies": [
            {"name": "http", "type": "http", "customDomains": [HOST], "localPort": HTTP_PORT},
            {"name": "echo", "type": "tcp", "remotePort": echo, "localPort": ECHO_PORT},
        ],
    }
    with link.remote():
        start("frpc", directory / "frpc", "-c", write_json("frpc", client))
