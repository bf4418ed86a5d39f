"""Pairs in which a sender without a token presents one that was issued for something else."""

from dataclasses import dataclass, replace
from random import Random
from typing import Any

from attempts import TCP_PATH, TCP_UPGRADES, WEBSOCKET, Attempt, Listen, Request
from credentials import Token
from lab import DOMAIN, Lab
from pairs import Pair
from servers import Source

PORTS = ("proxy", "upstream", "admin")
TENANTS = ("acme", "globex")
# Each item gives the keys of the three ports. Ports with the same number share a key.
SHARING = [(0, 0, 0), (0, 1, 2), (0, 1, 1), (0, 1, 0), (0, 0, 1)]
# A node gets a key as an HMAC secret, or else as a public key in one of three forms.
SECRET, PEM, KEY_SET_FILE, PROVIDER = "secret", "PEM", "key set file", "provider"
ADMIN_ROUTES = [
    ("GET", "/status/cluster/agents"), ("GET", "/status/revocations"), ("GET", "/metrics"),
    ("POST", "/reload"), ("DELETE", "/drain"),
]  # fmt: skip


@dataclass(frozen=True)
class Auth:
    """One `auth` section."""

    key: str
    form: str
    audience: str

    def config(self, lab: Lab) -> dict[str, Any]:
        config: dict[str, Any] = {"audience": self.audience} if self.audience else {}
        if not lab.path(self.key).exists():
            lab.create_key(self.key, "HS256" if self.form == SECRET else "ES256")
        if self.form == SECRET:
            return config | {"hmac_secret_key": lab.path(self.key).read_text().strip()}
        if self.form == PEM:
            return config | {"ecdsa_public_key": lab.path(f"{self.key}.pub").read_text()}
        key_set = lab.path(f"{self.key}.jwks.json")
        url = lab.publish(Source(key_set.read_text())) if self.form == PROVIDER else key_set.as_uri()
        return config | {"jwks": {"endpoint": url}}

    def token(self, grant: tuple[str, ...], tenant: str = "") -> Token:
        audience = ("--audience", self.audience) if self.audience else ()
        return Token(self.key, (*grant, *audience, *(("--tenant", tenant) if tenant else ())))


class Tokens:
    """A node that requires a token on each port, with or without tenants."""

    def __init__(self, number: int, random: Random):
        forms = [[SECRET], [PROVIDER], [PEM, KEY_SET_FILE, PROVIDER]][number % 3]
        self.tenants = TENANTS if number % 2 else ("",)
        # The key of this table is a port and a tenant. A tenant without an item uses the section of the port.
        self.auth: dict[tuple[str, str], Auth] = {}
        for port, key in zip(PORTS, SHARING[number % len(SHARING)], strict=True):
            audience = f"piko-{port}" if random.random() < 0.3 else ""
            self.auth[port, ""] = Auth(f"{key}.key", random.choice(forms), audience)
        for tenant in filter(None, self.tenants):
            own = Auth(f"{tenant}-agents.key", random.choice(forms), "")
            self.auth["upstream", tenant] = random.choice([own, self.auth["upstream", ""]])
            if random.random() < 0.5:
                self.auth["proxy", tenant] = Auth(f"{tenant}-clients.key", random.choice(forms), "")
        if self.tenants == TENANTS:
            # With tenants in the file, every agent must name one, so `upstream.auth` would have no use.
            del self.auth["upstream", ""]

    def start(self, lab: Lab) -> None:
        sections = {place: auth.config(lab) for place, auth in self.auth.items()}
        config = {port: {"auth": sections[port, ""]} if (port, "") in sections else {} for port in PORTS}
        config["proxy"]["domains"] = [DOMAIN]
        for tenant in filter(None, self.tenants):
            config["upstream"].setdefault("tenants", []).append({"id": tenant, "auth": sections["upstream", tenant]})
            own = {"auth": sections["proxy", tenant]} if ("proxy", tenant) in sections else {}
            config["proxy"].setdefault("tenants", {})[tenant] = {"domains": [f"{tenant}.test"], **own}
        lab.write("server.yaml", config)
        lab.start_node()
        for tenant in self.tenants:
            listeners = [lab.listener(full_name(tenant, "shop")), lab.listener(full_name(tenant, "db"), "tcp")]
            lab.start_agent(listeners, self.rightful("upstream", tenant, "shop,db"), tenant)

    def auth_of(self, port: str, tenant: str) -> Auth:
        return self.auth.get((port, tenant)) or self.auth[port, ""]

    def rightful(self, port: str, tenant: str, endpoints: str) -> Token:
        if port == "admin":
            return self.auth_of(port, "").token(("--admin", "write"))
        return self.auth_of(port, tenant).token(("--endpoints", endpoints), tenant)

    def pair(self, random: Random) -> Pair:
        port = random.choices(PORTS, [3, 2, 3])[0]
        tenant = random.choice(self.tenants)
        # An agent that gets in must not take the requests of later pairs, so it has an endpoint of its own.
        name = "spare" if port == "upstream" else random.choice(["shop", "db"])
        foreign = self.foreign_tokens(port, tenant, name)
        purpose = random.choice(list(foreign))
        token = random.choice(foreign[purpose])
        first, second, control = attempts(random, port, tenant, name, [None, token, self.rightful(port, tenant, name)])
        target = full_name(tenant, name) if port == "proxy" else None
        return Pair(f"a token for {purpose} on the {port} port", target, first, second, control)

    def foreign_tokens(self, port: str, tenant: str, name: str) -> dict[str, list[Token]]:
        """Return the tokens that must be refused, by what they were issued for. README.md explains the omissions."""
        auth = self.auth_of(port, tenant)
        grant = ("--endpoints", name)
        tokens = {}
        for other in PORTS:
            issuer = self.auth_of(other, tenant)
            is_distinct = issuer.key != auth.key or auth.audience not in ("", issuer.audience)
            if other != port and (is_distinct or "admin" in (port, other)):
                grants = [name, "*"] if port == "admin" else [name]
                tokens[f"the {other} port"] = [self.rightful(other, tenant, endpoints) for endpoints in grants]
        foreign = replace(auth, audience="another-application")
        if port == "admin":
            misdirected = [foreign.token(("--admin", "write"))] if auth.audience else []
            if auth.audience or auth.form == PROVIDER:
                misdirected.append(foreign.token(grant))
                if auth.form != SECRET:
                    misdirected.append(replace(foreign.token(grant), has_piko_claim=False))
                tokens["another audience"] = misdirected
            return tokens
        names = ["blog", f"{name}2", name[:-1], f"{name}-*", f"*.{name}"]
        tokens["another endpoint"] = [self.rightful(port, tenant, other) for other in names]
        if auth.audience:
            tokens["another audience"] = [foreign.token(grant, tenant), replace(auth, audience="").token(grant, tenant)]
        if tenant:
            (neighbor,) = set(TENANTS) - {tenant}
            tokens["another tenant"] = [self.rightful(port, neighbor, name), self.rightful(port, neighbor, "*")]
            if port == "proxy":
                tokens["the default tenant"] = [self.rightful(port, "", name)]
        return tokens


def full_name(tenant: str, name: str) -> str:
    return f"{tenant}/{name}" if tenant else name


def attempts(random: Random, port: str, tenant: str, name: str, tokens: list[Token | None]) -> list[Attempt]:
    """Return the same attempt once with each of the tokens."""
    named_tenant = (("x-piko-tenant-id", tenant),) if tenant else ()
    carrier = "Authorization"
    if port == "admin":
        method, path = random.choice(ADMIN_ROUTES)
        request = Request("localhost", path, method, port=port)
    elif port == "upstream":
        if random.random() < 0.3:
            return [Listen(name, token, tenant) for token in tokens]
        # This is the handshake of a Go agent, which names its endpoint and costs no process.
        request = Request("localhost", f"/piko/v1/upstream/{name}", headers=WEBSOCKET + named_tenant, port=port)
    else:
        carrier = random.choice([carrier, "x-piko-authorization"])
        by_host = Request(f"{name}.{tenant}.test" if tenant else f"{name}.{DOMAIN}")
        request = random.choice([by_host, Request("localhost", headers=(("x-piko-endpoint", name), *named_tenant))])
        if name == "db":
            request = replace(request, path=TCP_PATH + name).adding(*random.choice(TCP_UPGRADES))
    return [request.adding((carrier, token)) if token else request for token in tokens]
