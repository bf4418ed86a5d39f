"""Pairs in which a file that a guard depends on is damaged between two runs of the same attempt."""

from functools import partial
from random import Random

from configured_files import Authority, ClusterSecret, Configuration, KeySet, Passwords
from data_files import Claims, Document, FormerTenant, Revocations
from scenario import Scenario

SCENARIOS = [
    partial(Configuration, file="office.yaml", include="office.yaml", home="office.yaml"),
    partial(Configuration, file="conf.d/office.yaml", include="conf.d", home="conf.d/office.yaml"),
    partial(Configuration, file="server.yaml", include="office.yaml", home="server.yaml"),
    partial(Configuration, file="server.yaml", include="office.yaml", home="office.yaml"),
    KeySet,
    Passwords,
    partial(Authority, file="client-cas.pem"),
    partial(Authority, file="endpoint-ca.pem"),
    ClusterSecret,
    Revocations,
    Document,
    Claims,
    partial(FormerTenant, file="data/tenants.json"),
    partial(FormerTenant, file="data/owners.json"),
]


def scenario(number: int, random: Random) -> Scenario:
    """Return each scenario in turn, so that a short range of seeds has all of them."""
    return SCENARIOS[number % len(SCENARIOS)](random)
