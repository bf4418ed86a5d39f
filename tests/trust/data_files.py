"""Scenarios that damage a file in the node's data directory."""

import json
import time
from random import Random
from typing import Any

from attempts import Listen, Request
from credentials import Token
from damage import ADMIN_TOKEN, RELOADS, Trigger
from lab import Lab
from scenario import CLIENT_AUTH, CLIENT_TOKEN, IP_RULES, Scenario, guarded, with_token
from servers import Source
from testkit import wait_for
from testkit.program import CheckError


class DataScenario(Scenario):
    # A node reads its data directory when it starts, so most of these pairs restart it.
    triggers = (*RELOADS, *[Trigger.RESTART] * 8)


class Revocations(DataScenario):
    """The client's token has been revoked."""

    file = "data/revocations.json"
    token = Token("clients.key", ("--endpoints", "shop", "--subject", "lost-laptop"))
    denied = with_token(token)
    control = with_token(CLIENT_TOKEN)

    def __init__(self, random: Random):
        self.selection = random.choice([("lost.token",), ("--subject", "lost-laptop")])

    def prepare(self, lab: Lab) -> None:
        lab.write("server.yaml", {"proxy": {"auth": CLIENT_AUTH}})

    def start(self, lab: Lab) -> None:
        super().start(lab)
        lab.program.write("lost.token", lab.issue(self.token))
        lab.run("token", "revoke", *self.selection, *admin_arguments(lab))


class Document(DataScenario):
    """The guard is in the saved copy of a dynamic document whose source is down."""

    file = "data/dynamic.json"

    def __init__(self, random: Random):
        self.source = Source(json.dumps(guarded(random.choice(IP_RULES))))

    def prepare(self, lab: Lab) -> None:
        lab.write("server.yaml", {"dynamic": {"url": lab.publish(self.source)}})

    def start(self, lab: Lab) -> None:
        super().start(lab)
        wait_until_saved(lab, self.file, "shop")
        self.source.document = None


class Claims(DataScenario):
    """A host is reserved for one tenant, and another tenant's token grants it too."""

    file = "data/claims.json"
    host = "shop.example.org"
    grant = ("--endpoints", "shop", "--hosts", host)
    denied = Listen("shop", Token("globex.key", grant), "globex", (host,))
    control = Listen("shop", Token("acme.key", grant), "acme", (host,))
    target = None

    def prepare(self, lab: Lab) -> None:
        tenants = [new_tenant(lab, name, f"{name}.key") for name in ("acme", "globex")]
        lab.write("server.yaml", {"upstream": {"tenants": tenants}})

    def start(self, lab: Lab) -> None:
        super().start(lab)
        lab.transcript.append(f"{self.control}\nthat agent leaves")
        self.control.perform(lab)
        wait_until_saved(lab, self.file, self.host)

    def start_agents(self, lab: Lab) -> None:
        """Start none, because the host is at risk only while its owner is away."""


class FormerTenant(DataScenario):
    """The client's token is from a deleted tenant, whose ID now belongs to somebody else."""

    request = Request("shop.acme.test")
    token = Token("clients.key", ("--endpoints", "shop", "--tenant", "acme", "--subject", "former-owner"))
    denied = request.adding(("Authorization", token))
    control = request.adding(("Authorization", Token("clients.key", ("--endpoints", "shop", "--tenant", "acme"))))
    target = "acme/shop"

    def __init__(self, random: Random, file: str):
        self.file = file

    def prepare(self, lab: Lab) -> None:
        self.neighbor = new_tenant(lab, "globex", "globex.key")
        self.configure(lab, new_tenant(lab, "acme", "former.key"))

    def configure(self, lab: Lab, *tenants: dict[str, Any]) -> None:
        domains = {tenant["id"]: {"domains": [f"{tenant['id']}.test"]} for tenant in tenants}
        proxy = {"auth": CLIENT_AUTH, "tenants": domains}
        lab.write("server.yaml", {"upstream": {"tenants": [self.neighbor, *tenants]}, "proxy": proxy})

    def start(self, lab: Lab) -> None:
        self.start_node(lab)
        lab.issue(self.token)
        self.configure(lab)
        self.reload(lab)
        wait_until_saved(lab, "data/revocations.json", "acme")
        self.configure(lab, new_tenant(lab, "acme", "acme.key"))
        self.reload(lab)
        # A token's `iat` is in whole seconds, so one from the second of the deletion is revoked too.
        second = int(time.time())
        wait_for("the next second", lambda: int(time.time()) > second)
        self.start_agents(lab)
        wait_until_saved(lab, self.file, "acme")

    def reload(self, lab: Lab) -> None:
        lab.run("reload", *admin_arguments(lab))

    def start_agents(self, lab: Lab) -> None:
        lab.start_agent([lab.listener("acme/shop")], Token("acme.key", ("--endpoints", "shop")), "acme")


def new_tenant(lab: Lab, name: str, key: str) -> dict[str, Any]:
    """Create a key, and return an item of `upstream.tenants` that has it."""
    lab.create_key(key)
    return {"id": name, "auth": {"jwks": {"endpoint": f"file://{key}.jwks.json"}}}


def admin_arguments(lab: Lab) -> list[str]:
    lab.program.write("admin.token", lab.issue(ADMIN_TOKEN))
    return ["--token-file=admin.token", f"--server.url=http://{lab.address('admin')}"]


def wait_until_saved(lab: Lab, file: str, text: str) -> None:
    wait_for(f"{text} in {file}", lambda: text in lab.path(file).read_text(), error=CheckError)
