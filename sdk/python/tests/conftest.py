import os

import pytest
from support import Node


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture(scope="session")
def secure_node(tmp_path_factory):
    """A node that requires TLS and a token from agents."""
    with Node(tmp_path_factory.mktemp("secure"), secure=True) as node:
        yield node


@pytest.fixture(autouse=True)
def environment(node, monkeypatch):
    for name in list(os.environ):
        if name.startswith("PIKO_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("PIKO_CONNECT_URL", node.url)
