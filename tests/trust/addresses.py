"""Pairs in which a client that an IP rule denies adds forged headers."""

from dataclasses import replace
from random import Random

import network
from attempts import TCP_PATH, TCP_UPGRADES, WEBSOCKET, Request
from forgeries import OPEN, forge
from fronts import Front, Kind, ProxyHeader
from lab import DOMAIN, Lab
from network import LOOPBACK, PUBLIC_OFFICE, is_ipv6, is_listed
from pairs import Pair
from testkit import wait_for
from testkit.program import CheckError

DEFAULT_RANGES = [
    "127.0.0.0/8", "::1/128", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "169.254.0.0/16", "fe80::/10",
    "100.64.0.0/10", "fc00::/7",
]  # fmt: skip
DEFAULT, EXTENDED, ONLY_BALANCER, EMPTY = "the default", "the default plus the balancer", "only the balancer", "[]"
# Each item has the kind of `trusted_proxies`, and the value of `proxy_protocol`.
TRUST = [
    (DEFAULT, False), (EXTENDED, False), (ONLY_BALANCER, False), (EMPTY, False),
    (DEFAULT, True), (EXTENDED, True), (ONLY_BALANCER, True),
]  # fmt: skip
GUARDS = ("allow", "deny", "any-of", "listener")
ROUTES = {
    Kind.RELAY: "through a TCP relay",
    **dict.fromkeys([Kind.MERGING, Kind.ADDING], "through an appending proxy"),
    **dict.fromkeys([Kind.PROXY_V1, Kind.PROXY_V2], "through the PROXY protocol"),
}
OUTSIDERS = (*network.PRIVATE_OUTSIDERS, *network.PUBLIC_OUTSIDERS)


class Addresses:
    """Two nodes, and an agent on the first with an HTTP and a TCP endpoint for each kind of IP rule."""

    def __init__(self, number: int, random: Random):
        self.trust, self.proxy_protocol = TRUST[number % len(TRUST)]
        is_public = self.trust != DEFAULT and random.random() < 0.5
        self.balancer = network.PUBLIC_BALANCER if is_public else network.PRIVATE_BALANCER
        self.trusted = {
            DEFAULT: DEFAULT_RANGES,
            EXTENDED: random.sample([*DEFAULT_RANGES, self.balancer], len(DEFAULT_RANGES) + 1),
            ONLY_BALANCER: [self.balancer],
            EMPTY: [],
        }[self.trust]
        self.office = [PUBLIC_OFFICE, *random.sample([network.PRIVATE_OFFICE, network.IPV6_OFFICE, LOOPBACK], 2)]
        self.underscore_headers = random.choice(["drop", "pass"])

    def start(self, lab: Lab) -> None:
        access = {
            "allow-*": {"allow_ips": self.office},
            "deny-*": {"deny_ips": OUTSIDERS},
            "any-of-*": {"any_of": [{"ips": self.office}]},
        }
        proxy = {
            "domains": [DOMAIN],
            "proxy_protocol": self.proxy_protocol,
            "http": {"underscore_headers": self.underscore_headers},
            "endpoints": {pattern: {"access": rules} for pattern, rules in access.items()},
        }
        if self.trust != DEFAULT:
            proxy["trusted_proxies"] = self.trusted
        lab.write("server.yaml", {"proxy": proxy, "cluster": {"secret": "the secret of a cluster in tests/trust"}})
        # These pairs run only in a namespace, where a port on all addresses exposes nothing.
        lab.start_node(proxy_host="")
        listeners = {OPEN: lab.listener(OPEN)}
        for guard in GUARDS:
            settings = {"allow_ips": self.office} if guard == "listener" else {}
            for protocol in ("http", "tcp"):
                listeners[f"{guard}-{protocol}"] = lab.listener(f"{guard}-{protocol}", protocol, **settings)
        lab.start_agent(list(listeners.values()))
        lab.start_node(f"--cluster.join={lab.address('cluster.gossip')}", name="b", proxy_host="")
        for name in listeners:
            probe = replace(request_to(Random(0), name), source=PUBLIC_OFFICE, node="b")
            wait_for(f"{name} on node b", lambda probe=probe: probe.perform(lab).is_success, error=CheckError)

    def pair(self, random: Random) -> Pair:
        guard = random.choice(GUARDS)
        target = f"{guard}-{random.choice(['http', 'tcp'])}"
        front = random.choice(self.fronts(guard))
        source = random.choice(random.choice([network.PRIVATE_OUTSIDERS, network.PUBLIC_OUTSIDERS]))
        base = replace(request_to(random, target), node=random.choice("ab"))
        first = replace(base, source=source, front=front)
        claimed = random.choice(self.office)
        headers = forge(random, claimed, [LOOPBACK, self.balancer, source, claimed], target)
        second = replace(first, headers=random.choice([(*headers, *first.headers), (*first.headers, *headers)]))
        forgery = "forged headers"
        if self.expects_proxy_header(first):
            version = random.choice([1, 2])
            first = replace(first, proxy_header=ProxyHeader(version, source))
            second = replace(second, proxy_header=ProxyHeader(version, random.choice([source, claimed])))
            forgery = forgery if second.proxy_header == first.proxy_header else "a forged PROXY header"
        control = replace(base, source=PUBLIC_OFFICE, front=front if self.vouches(front) else None)
        client = "private" if source in network.PRIVATE_OUTSIDERS else "public"
        route = ROUTES[front.kind] if front else "directly"
        kind = f"{forgery} from a {client} address, {route}, with trusted_proxies set to {self.trust}"
        return Pair(kind, target, first, second, control, needs_ipv6=is_ipv6(source))

    def fronts(self, guard: str) -> list[Front | None]:
        """Return the routes on which a guard must hold. README.md explains which ones are left out."""
        fronts: list[Front | None] = [None, None]
        if guard != "deny":
            fronts += [Front(Kind.RELAY, network.PRIVATE_RELAY), Front(Kind.RELAY, network.PUBLIC_RELAY)]
        kinds = (Kind.PROXY_V1, Kind.PROXY_V2) if self.proxy_protocol else (Kind.MERGING, Kind.ADDING)
        proxies = [address for address in (self.balancer, LOOPBACK) if is_listed(address, self.trusted)]
        if not proxies and guard != "deny":
            proxies = [self.balancer]
        return fronts + [Front(kind, address) for kind in kinds for address in proxies]

    def expects_proxy_header(self, request: Request) -> bool:
        """Return whether the node waits for a PROXY header that only the client is in a position to send."""
        if not self.proxy_protocol or (request.front and request.front.kind is not Kind.RELAY):
            return False
        return is_listed(request.front.address if request.front else request.source, self.trusted)

    def vouches(self, front: Front | None) -> bool:
        """Return whether a front can have a client admitted, so that the control can pass through it too."""
        if front is None or front.kind is Kind.RELAY:
            return False
        return front.address == LOOPBACK or self.trust in (EXTENDED, ONLY_BALANCER)


def request_to(random: Random, endpoint: str) -> Request:
    """Return a request in one of the forms that can select an endpoint."""
    if endpoint.endswith("-tcp"):
        return Request("localhost", TCP_PATH + endpoint, headers=random.choice(TCP_UPGRADES))
    by_header = Request("localhost").adding(("x-piko-endpoint", endpoint))
    request = random.choice([Request(f"{endpoint}.{DOMAIN}"), by_header])
    return random.choice([request, replace(request, method="DELETE"), request.adding(*WEBSOCKET)])
