"""The common part of the pairs with a damaged file: one node, and the same attempt before and after the damage."""

from random import Random
from typing import Any

from attempts import Attempt, Request
from credentials import Token
from damage import ADMIN_FLAG, RELOADS, Damage, Trigger
from lab import DOMAIN, Lab
from pairs import Pair

INSIDER, OUTSIDER = "127.0.0.2", "127.0.0.3"
INSIDE, OUTSIDE = Request(f"shop.{DOMAIN}", source=INSIDER), Request(f"shop.{DOMAIN}", source=OUTSIDER)
IP_RULES = [{"allow_ips": [INSIDER]}, {"deny_ips": [OUTSIDER]}, {"any_of": [{"ips": [INSIDER]}]}]
CLIENT_TOKEN = Token("clients.key", ("--endpoints", "shop"))
CLIENT_AUTH = {"jwks": {"endpoint": "file://clients.key.jwks.json"}}
BLANKS = ["", "", "\n", " \r\n\n"]


def guarded(access: dict[str, Any]) -> dict[str, Any]:
    return {"proxy": {"endpoints": {"shop": {"access": access}}}}


def with_token(token: Token) -> Request:
    return OUTSIDE.adding(("Authorization", token))


class Scenario:
    """One node with a guard that depends on `file`. A subclass draws the attempts, and prepares the files."""

    file: str
    denied: Attempt = OUTSIDE
    control: Attempt = INSIDE
    target: str | None = "shop"
    flags: tuple[str, ...] = (ADMIN_FLAG, "--data-dir=data", f"--proxy.domains={DOMAIN}", "--log.format=json")
    triggers = (*RELOADS, Trigger.RESTART, Trigger.RESTART)
    can_be_cut = True

    def __init__(self, random: Random):
        """Draw the settings that vary, if there are any."""

    def prepare(self, lab: Lab) -> None:
        raise NotImplementedError

    def start(self, lab: Lab) -> None:
        self.start_node(lab)
        self.start_agents(lab)

    def start_node(self, lab: Lab) -> None:
        lab.create_key("admin.key")
        lab.create_key("clients.key")
        self.prepare(lab)
        lab.start_node(*self.flags)

    def start_agents(self, lab: Lab) -> None:
        lab.start_agent([lab.listener("shop")])

    def pair(self, random: Random) -> Pair:
        is_cut = self.can_be_cut and random.random() < 0.5
        remainder = random.randint(1, 99) / 100 if is_cut else random.choice(BLANKS)
        trigger = random.choice(self.triggers)
        damage = Damage(self.file, remainder, trigger, self.flags, self.start_agents)
        event = "restart" if trigger is Trigger.RESTART else "reload"
        kind = f"a {event} with {self.file} {'cut short' if is_cut else 'emptied'}"
        return Pair(kind, self.target, self.denied, self.denied, self.control, damage)
