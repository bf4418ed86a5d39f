"""The addresses of the simulated hosts, and the network namespace that has them."""

import os
import shutil
import socket
import subprocess
import sys
from ipaddress import ip_address, ip_network

LOOPBACK = "127.0.0.1"
PUBLIC_OFFICE, PRIVATE_OFFICE, IPV6_OFFICE = "203.0.113.7", "10.8.0.7", "2001:db8:1::7"
PRIVATE_OUTSIDERS = ("192.168.7.7", "172.20.0.7", "100.64.0.7", "fd00:7::7")
PUBLIC_OUTSIDERS = ("198.51.100.7", "2001:db8:7::7")
PRIVATE_BALANCER, PUBLIC_BALANCER = "10.0.1.5", "192.0.2.5"
PRIVATE_RELAY, PUBLIC_RELAY = "172.17.0.1", "192.0.2.9"
HOSTS = (
    PUBLIC_OFFICE, *PRIVATE_OUTSIDERS, *PUBLIC_OUTSIDERS,
    PRIVATE_BALANCER, PUBLIC_BALANCER, PRIVATE_RELAY, PUBLIC_RELAY,
)  # fmt: skip

UNSHARE = ["unshare", "--net", "--map-root-user", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
INSIDE_VARIABLE = "TRUST_IN_NAMESPACE"


def is_ipv6(address: str) -> bool:
    return ":" in address


def loopback_for(address: str) -> str:
    """Return the loopback address that a socket bound to `address` can connect to."""
    return "::1" if is_ipv6(address) else LOOPBACK


def is_listed(address: str, networks: list[str]) -> bool:
    return any(ip_address(address) in ip_network(network) for network in networks)


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def enter_namespace() -> bool:
    """Run this program again in a network namespace that has all of `HOSTS`. Return false if none can be created."""
    env = {**os.environ, "PATH": SEARCH_PATH, INSIDE_VARIABLE: "1"}
    if INSIDE_VARIABLE in os.environ:
        commands = [f"address add {host} dev lo nodad" for host in HOSTS if is_ipv6(host) and has_ipv6()]
        commands += [f"address add {host} dev lo" for host in HOSTS if not is_ipv6(host)]
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
        return True
    if not shutil.which("unshare", path=SEARCH_PATH):
        return False
    if subprocess.run([*UNSHARE, "true"], env=env, capture_output=True).returncode != 0:
        return False
    os.execvpe("unshare", [*UNSHARE, sys.executable, *sys.argv], env)
