"""Pairs in which a client poses as the user of a plugin in `any_of`, or presents a credential for something else."""

from dataclasses import replace
from random import Random
from typing import Any

from attempts import Header, Request
from credentials import Token, TokenCookie
from forgeries import forge, respell
from lab import DOMAIN, Lab
from pairs import Pair

INSIDER, OUTSIDER = "127.0.0.2", "127.0.0.3"
LINK_COOKIE = "__Host-piko_link"
# `named` offers the key as a method. `guarded` requires it, and `front` is open to insiders and routes there.
KEYS = [
    {"key": "for-all", "tenant": "partner"},
    {"key": "for-other", "tenant": "partner", "endpoints": ["other"]},
]
IDENTITIES: list[list[Header]] = [
    [("x-tenant", "partner")],
    [("x-piko-auth-method", "plugin"), ("x-piko-auth-user", "partner")],
    [("x-piko-affinity", "require 00000001")],
]


def host(endpoint: str) -> str:
    return f"{endpoint}.{DOMAIN}"


def link(audience: str, endpoint: str, key: str = "link.key") -> Header:
    """Return the cookie that a browser has after it has followed a link."""
    token = Token(key, ("--audience", host(audience), "--endpoints", endpoint, "--expires", "1h"))
    return ("Cookie", TokenCookie(LINK_COOKIE, token))


class Methods:
    """A node whose endpoints name `api-key` and `share-link`, alone or beside another method."""

    def __init__(self, number: int, random: Random):
        self.has_tokens = number % 2 == 0
        self.others: list[dict[str, Any]] = random.choice([[], [{"ips": [INSIDER]}]])
        self.is_plugin_first = random.random() < 0.5

    def access(self, plugin: str) -> dict[str, Any]:
        own = [{"plugin": {"name": plugin}}]
        return {"any_of": own + self.others if self.is_plugin_first else self.others + own}

    def start(self, lab: Lab) -> None:
        lab.create_key("link.key", "HS256")
        lab.create_key("clients.key", "HS256")
        keys = {"name": "keys", "path": "builtin:api-key", "config": {"keys": KEYS}, "timeout": "5s"}
        keys["endpoints"] = ["named", "guarded", "front", "other"]
        links = {"name": "links", "path": "builtin:share-link", "secrets": {"key": {"file": "link.key"}}}
        links["timeout"] = "5s"
        offers_key = {"any_of": [{"ips": [INSIDER]}, {"plugin": {"name": "keys"}}]}
        endpoints = {
            "named": {"access": self.access("keys")},
            "front": {"access": offers_key, "routes": [{"path": "/", "endpoint": "guarded"}]},
            "guarded": {"access": {"any_of": [{"ips": [INSIDER, OUTSIDER]}]}},
            "shared": {"access": self.access("links")},
            "sibling": {"access": self.access("links")},
        }
        proxy: dict[str, Any] = {"domains": [DOMAIN], "endpoints": endpoints, "trusted_proxies": []}
        if self.has_tokens:
            proxy["auth"] = {"hmac_secret_key": lab.path("clients.key").read_text().strip()}
        lab.write("server.yaml", {"proxy": proxy, "plugins": [keys, links]})
        lab.start_node()
        lab.start_agent([lab.listener(name) for name in ("named", "guarded", "shared", "sibling")])

    def pair(self, random: Random) -> Pair:
        return random.choice([self.forged_user, self.foreign_key, self.detour, self.foreign_link])(random)

    def forged_user(self, random: Random) -> Pair:
        first = Request(host("named"), source=OUTSIDER)
        identity = [(respell(random, name), value) for name, value in random.choice(IDENTITIES)]
        second = first.adding(*identity, *forge(random, INSIDER, [INSIDER], "named"))
        return Pair("a forged user of a plugin", "named", first, second, first.adding(("x-api-key", "for-all")))

    def foreign_key(self, random: Random) -> Pair:
        first = Request(host("named"), source=OUTSIDER)
        token = Token("clients.key", ("--endpoints", "named"))
        credentials: list[Header] = [("x-api-key", "for-other"), ("x-api-key", ""), ("Authorization", token)]
        second = first.adding(*random.sample(credentials, random.randint(1, 2)))
        return Pair("a credential of no named method", "named", first, second, first.adding(("x-api-key", "for-all")))

    def detour(self, random: Random) -> Pair:
        first = Request(host("guarded"), source=INSIDER)
        routed = replace(first, host=host("front"))
        second = routed.adding(*random.choice([[], [("x-api-key", "for-other")], *IDENTITIES]))
        control = routed.adding(("x-api-key", "for-all"))
        return Pair("a route from an endpoint at which the key is optional", "guarded", first, second, control)

    def foreign_link(self, random: Random) -> Pair:
        first = Request(host("shared"), source=OUTSIDER)
        own = link("shared", "shared")
        foreign = [link("sibling", "shared"), link("shared", "sibling"), link("shared", "shared", "clients.key")]
        at_sibling = replace(first, host=host("sibling")).adding(("x-piko-endpoint", "shared"))
        from_sibling = replace(first, method="POST").adding(("Origin", f"http://{host('sibling')}"))
        seconds = [
            first.adding(random.choice(foreign)),
            at_sibling.adding(random.choice([own, link("sibling", "shared")])),
            from_sibling.adding(own),
        ]
        kind = "a link for another host, endpoint or page"
        return Pair(kind, "shared", first, random.choice(seconds), first.adding(own))
