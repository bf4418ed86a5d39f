"""Scenarios: the guide's values for certificates and public ports."""

import functools
import socket

import guide
from backend import ECHO_PORT
from cluster import NODE_IP
from lifecycle import install_released_chart
from pebble import Pebble
from testkit.client import request
from testkit.daemons import check, wait_for
from testkit.load import HOST, TIMEOUT, tcp_echo, udp_echo

REQUESTED_PORT = 15000


def port_values(piko):
    """The guide's ports without its certificates, and an agent that serves them."""
    server = guide.values("redirect_bind_addr")["server"]
    proxy = {key: server["config"]["proxy"][key] for key in ("ports", "endpoints")}
    values = piko.values({"server": {"config": {"proxy": proxy}, "service": server["service"] | {"proxyPort": 8000}}})
    echo = f"{NODE_IP}:{ECHO_PORT}"
    values["agent"]["listeners"] += [
        {"endpoint_id": "db", "addr": echo, "protocol": "tcp"},
        {"endpoint_id": "dns", "addr": echo, "protocol": "udp"},
        {"endpoint_id": "game", "addr": echo, "protocol": "tcp", "remote_port": REQUESTED_PORT},
        {"endpoint_id": "voice", "addr": echo, "protocol": "udp", "remote_port": REQUESTED_PORT},
    ]
    token = piko.token("agents.key", "--endpoints=web,db,dns,game,voice", f"--ports={REQUESTED_PORT}")
    piko.kubectl("create", "secret", "generic", "ports-token", f"--from-literal=token={token}")
    values["agent"]["tokenSecret"] = {"name": "ports-token"}
    return values


def port_clients(piko, shared_udp_service=None):
    """Clients of the public ports, once each has worked."""
    address = piko.cluster_ip("piko-public")
    named = {
        "TCP port": functools.partial(tcp_echo, (address, 5432)),
        "UDP port": functools.partial(udp_echo, (address, 53)),
        "requested TCP port": functools.partial(tcp_echo, (address, REQUESTED_PORT)),
    }
    if shared_udp_service:
        named["requested UDP port"] = functools.partial(udp_echo, (piko.cluster_ip(shared_udp_service), REQUESTED_PORT))
    for name, exchange in named.items():
        wait_for(f"the {name}", exchange)
    return named


def public_ports(piko):
    piko.start(port_values(piko))
    with piko.steady_clients(port_clients(piko, "piko-public-udp")):
        piko.restart()
        piko.wait_for_rollout()


def udp_service_upgrade(piko):
    """The step of docs/upgrades/0.4.md, for a release that was installed with client-side apply."""
    install_released_chart(piko, port_values(piko), "--server-side=false")
    with piko.steady_clients(port_clients(piko)):
        piko.upgrade("--server-side=true")
        ports = {(port["port"], port["protocol"]) for port in piko.get("services/piko-public")["spec"]["ports"]}
        check((REQUESTED_PORT, "TCP") in ports, "the upgrade removed the TCP port")
        check((REQUESTED_PORT, "UDP") not in ports, "the upgrade left the UDP port")
        piko.wait_until_serving()
    port_clients(piko, "piko-public-udp")


def acme(piko):
    pebble = Pebble(piko)
    piko.add_volumes(3)
    # No node may order before Pebble knows the Service's address.
    piko.install(piko.values(guide.values("redirect_bind_addr"), pebble.values(), {"server": {"replicas": 0}}))
    address = piko.cluster_ip("piko-public")
    https = {"port": 443, "tls": pebble.start(address)}

    def serial(host, name):
        with https["tls"].wrap_socket(socket.create_connection(host, TIMEOUT), server_hostname=name) as tls:
            return tls.getpeercert()["serialNumber"]

    def serials():
        hosts = [(pod["status"]["podIP"], 8000) for pod in piko.pods().values()]
        return {(name, serial(host, name)) for host in hosts for name in (HOST, "agents.example.com")}

    with piko.timed("start of the nodes, to certificates on all of them"):
        piko.upgrade("--set=server.replicas=3")
        piko.wait_for_rollout()
        first = wait_for("certificates", serials)
    check(len(first) == pebble.issued() == 2, f"{pebble.issued()} certificates were issued for two names: {first}")
    location = request(f"{address}:80", "GET", "/x", {"host": HOST}).headers["location"]
    check(location == f"https://{HOST}/x", f"port 80 redirects to {location}")

    piko.revoke()
    with piko.steady_clients(**https):
        piko.restart()
        piko.wait_for_rollout()
    with piko.revocation_holds(**https):
        piko.delete_nodes()
        piko.wait_for_rollout()
    check(serials() == first and pebble.issued() == 2, "new pods ordered certificates again")


SCENARIOS = [udp_service_upgrade, acme, public_ports]
