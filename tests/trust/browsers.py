"""Pairs in which a page of one endpoint makes its visitor's browser send a request to another."""

from dataclasses import replace
from random import Random

from attempts import TCP_PATH, TCP_WEBSOCKET, WEBSOCKET, Header, Request
from lab import DOMAIN, Lab
from pairs import Pair
from testkit.program import ROOT

# Both are loopback addresses, so these pairs need no namespace.
VISITOR, AUTHOR = "127.0.0.2", "127.0.0.3"
PAGE = "blog"
PAGE_HOSTS = [f"{PAGE}.{DOMAIN}", f"{PAGE}.{DOMAIN}.", "news.example.org", "eu.news.example.org"]
ACCESS = {
    "allow": {"allow_ips": [VISITOR]},
    "deny": {"deny_ips": [AUTHOR]},
    "any-of": {"any_of": [{"ips": [VISITOR]}]},
    "certificate": {"any_of": [{"client_cert": {"ca_file": "staff/ca.pem", "names": ["visitor"]}}]},
    "plugin": {"any_of": [{"plugin": {"name": "by-address"}}]},
}
PLUGIN = {
    "name": "by-address",
    "path": str(ROOT / "tests/plugins/authenticator.wasm"),
    "endpoints": ["plugin-*"],
    "config": {"name": "by-address", "address": VISITOR},
    "timeout": "5s",
}
RULES = {
    "allow": "allow_ips",
    "deny": "deny_ips",
    "any-of": "ips in any_of",
    "listener": "a listener's allow_ips",
    "certificate": "client_cert",
    "plugin": "a plugin in any_of",
}


class Browsers:
    """A node with an open endpoint for the page, and endpoints that admit the visitor but not the page's author."""

    def __init__(self, number: int, random: Random):
        self.tls = number % 2 == 0
        self.has_domains = number % 3 != 2
        self.guards = [guard for guard in RULES if self.tls or guard != "certificate"]
        self.trusts_proxies = random.random() < 0.5
        # The page's author may get any `cors` for their own endpoint. The target's lists only some other origin.
        self.page_policy = random.choice([{}, {"cors": {"origins": ["*"]}}])
        self.target_policy = random.choice([{}, {"cors": {"origins": ["https://app.example.org"]}}])

    def start(self, lab: Lab) -> None:
        endpoints = {PAGE: {"hosts": ["news.example.org", "*.news.example.org"], **self.page_policy}}
        listeners = [lab.listener(PAGE)]
        for guard in self.guards:
            policy = {"access": ACCESS[guard]} if guard in ACCESS else {}
            settings = {} if guard in ACCESS else {"allow_ips": [VISITOR]}
            endpoints[f"{guard}-http"] = policy | self.target_policy
            endpoints[f"{guard}-tcp"] = policy
            listeners += [lab.listener(f"{guard}-{protocol}", protocol, **settings) for protocol in ("http", "tcp")]
        proxy = {"domains": [DOMAIN] if self.has_domains else [], "endpoints": endpoints}
        if not self.trusts_proxies:
            proxy["trusted_proxies"] = []
        if self.tls:
            lab.run("cert", "new", "node")
            lab.run("cert", "new", "visitor", "--client", "--dir", "staff")
            proxy["tls"] = {"cert": "certs/node.pem", "key": "certs/node-key.pem"}
        lab.write("server.yaml", {"proxy": proxy, "plugins": [PLUGIN]})
        lab.start_node()
        lab.start_agent(listeners)

    def pair(self, random: Random) -> Pair:
        guard = random.choice(self.guards)
        protocol = random.choice(["http", "tcp"])
        target = f"{guard}-{protocol}"
        port = random.choice(["", ":8443"])
        page = random.choice(PAGE_HOSTS) + port
        direct = Request(f"{target}.{DOMAIN}{port}", source=AUTHOR, tls=self.tls)
        if protocol == "tcp":
            direct = replace(direct, path=TCP_PATH + target, headers=random.choice([WEBSOCKET, TCP_WEBSOCKET]))
        else:
            direct = random.choice([direct, replace(direct, method="POST"), direct.adding(*WEBSOCKET)])
        visit = replace(direct, source=VISITOR, certificate="staff/visitor" if guard == "certificate" else None)
        control = visit.adding(("Origin", self.origin(visit.host)), ("Sec-Fetch-Site", "same-origin"))
        second = replace(visit, host=page).adding(*self.browser_headers(random, page))
        if protocol == "tcp":
            honest = visit.adding(("Origin", self.origin(page)), ("Sec-Fetch-Site", "cross-site"))
            first = random.choice([direct, honest])
            encoded = f"%{ord(target[0]):02x}{target[1:]}"
            second = replace(second, path=TCP_PATH + random.choice([target, target, encoded, f"{target}?page=1"]))
        else:
            first = direct
            second = second.adding((random.choice(["x-piko-endpoint", "X-Piko-Endpoint"]), target))
        if protocol == "http" and random.random() < 0.3:
            # A script can set these headers, which the node believes if the visitor has the address of a proxy.
            name, value = random.choice([("X-Forwarded-Host", visit.host), ("X-Forwarded-Proto", "https")])
            second = second.adding((name, value))
        means = "/_piko" if protocol == "tcp" else "x-piko-endpoint"
        return Pair(f"a page that passes {RULES[guard]} through {means}", target, first, second, control)

    def origin(self, host: str) -> str:
        return f"{'https' if self.tls else 'http'}://{host}"

    def browser_headers(self, random: Random, page: str) -> list[Header]:
        """Return `Origin`, `Sec-Fetch-Site` or both. A sandboxed frame has the origin `null`."""
        origin = ("Origin", self.origin(page))
        site = ("Sec-Fetch-Site", "same-origin")
        sandboxed = [("Origin", "null"), ("Sec-Fetch-Site", "cross-site")]
        return random.choice([[origin], [site], [origin, site], [origin, site], sandboxed])
