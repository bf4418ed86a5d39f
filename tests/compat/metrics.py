"""Metric names, types, label names and enumerated label values."""

import re
from collections.abc import Iterator

import snapshot
from deployment import Deployment
from sources import rust_code
from testkit.client import request

TYPE = re.compile(r"^# TYPE (\w+) (\w+)$", re.MULTILINE)
SAMPLE = re.compile(r"^(\w+)\{(.*)\} ", re.MULTILINE)
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
# Labels whose values are enumerations that dashboards and alerts match on.
ENUM_LABELS = {"cause", "class", "direction", "hook", "port", "reason", "result", "share"}
# A name, its help text and its label names, as consecutive arguments.
DECLARATION = re.compile(r'"(piko_\w+)",\s*"(?:[^"\\]|\\.)*",\s*&\[([^]]*)\]', re.DOTALL)


def _exposed(text: str) -> Iterator[str]:
    types = dict(TYPE.findall(text))
    yield from (f"{name} {kind}" for name, kind in types.items())
    for sample, labels in SAMPLE.findall(text):
        name = sample if sample in types else sample.rpartition("_")[0]
        for label, value in LABEL.findall(labels):
            if label != "le":
                yield f"{name}{{{label}}}"
            if label in ENUM_LABELS:
                yield f"{name}{{{label}={value}}}"


def collect(deployment: Deployment) -> set[str]:
    """Return what nodes and agents expose, and the declarations of metrics that have no series yet."""
    scrapes = [
        ("node", deployment.node.call("GET", "/metrics")),
        ("node", deployment.peer.call("GET", "/metrics")),
        ("agent", request(deployment.agent.admin, "GET", "/metrics")),
    ]
    items = {f"{role} {item}" for role, scrape in scrapes for item in _exposed(scrape.body.decode())}
    exposed = {name for _, scrape in scrapes for name, _ in TYPE.findall(scrape.body.decode())}

    recorded = snapshot.read("metrics")
    for name, labels in DECLARATION.findall(rust_code()):
        if name not in exposed or f"declared {name}" in recorded:
            items.add(f"declared {name}")
            items.update(f"declared {name}{{{label}}}" for label in re.findall(r'"(\w+)"', labels))
    return items
