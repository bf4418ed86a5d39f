"""The claims, the tenants and the changes of owner that each release saved, stored under `releases/`.

To add those of a release, run `tests/python tests/compat/owners.py BINARY tests/compat/releases/COMMIT/owners`.

Two nodes wrote them. `current` has seen the tenant `reused` go to a new owner, and `stale` still has the former one.
"""

import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from deployment import SECRET, Node, Process, node_config, reserve_addr, sign, spawn, start_node, wait_for, write_config
from released_files import RELEASES
from testkit.client import request
from testkit.program import TIMEOUT, CheckError, Program

SHARED_KEY = SECRET[::-1]
HOST = "shop.example.test"
# A node opens a reserved port, so it gets an address that no other test uses.
PORT_IP = "127.0.4.2"
PORT = 15432
# The endpoint that holds each claim.
CLAIMS = {HOST: "acme/shop", PORT: "acme/database"}
# The keys of each tenant's agents. `removed` has none, so its agents use the shared key.
STALE_KEYS = {"acme": SECRET + "acme", "reused": SECRET + "former", "removed": None}
CURRENT_KEYS = {**STALE_KEYS, "reused": SECRET + "successor"}
KEYS = {"current": CURRENT_KEYS, "stale": STALE_KEYS}

Keys = dict[str, str | None]


def _without(keys: Keys, tenant: str) -> Keys:
    return {name: key for name, key in keys.items() if name != tenant}


def _config(data_dir: Path, keys: Keys, join: tuple[str, ...] = ()) -> dict[str, Any]:
    config = {**node_config(), "data_dir": str(data_dir)}
    config["cluster"] |= {"secret": SECRET, "join": join}
    config["proxy"] |= {
        "tenants": {name: {"domains": [f"{name}.test"]} for name in keys},
        "ports": {"bind_ip": PORT_IP, "range": f"{PORT}-{PORT}"},
        "endpoint_grace": "0s",
    }
    config["upstream"] |= {
        "auth": {"hmac_secret_key": SHARED_KEY},
        "tenants": [{"id": name, "auth": {"hmac_secret_key": key}} for name, key in keys.items() if key],
    }
    return config


def _start_agent(piko: Program, stack: ExitStack, node: Node) -> Process:
    """Start an agent of `acme` that claims the host and the port, with a token that grants both."""
    token = sign({"piko": {"endpoints": ["shop", "database"], "hosts": [HOST], "ports": [PORT]}}, SECRET + "acme")
    service = reserve_addr(stack)
    config = {
        "connect": {"url": f"http://{node.upstream}", "token": token, "tenant_id": "acme", "tunnels": 1},
        "listeners": [
            {"endpoint_id": "shop", "addr": service, "hosts": [HOST]},
            {"endpoint_id": "database", "addr": service, "protocol": "tcp", "remote_port": PORT},
        ],
        "inspect": {"disable": True},
    }
    return spawn(piko, stack, "owners-agent", ["agent", "start"], config)


def _has_claims(node: Node, state: str) -> bool:
    claims = node.call("GET", "/status/claims").json()
    holders = {claim.get("host", claim.get("port")): claim["endpoint"] for claim in claims if claim["state"] == state}
    return holders == CLAIMS


def _is_closed(node: Node, tenant: str) -> bool:
    response = request(node.proxy, "GET", "/", {"host": f"shop.{tenant}.test"})
    return response.headers["x-piko-error"] == "policy_unavailable"


def _start_from(piko: Program, stack: ExitStack, released: Path, keys: Keys) -> Node:
    scratch = stack.enter_context(tempfile.TemporaryDirectory(dir=piko.scratch))
    copy = shutil.copytree(released, Path(scratch, "data"))
    return start_node(piko, stack, "owners", _config(copy, keys))


def _check_claims(piko: Program, stack: ExitStack, released: Path) -> Iterator[str]:
    node = _start_from(piko, stack, released, KEYS[released.name])
    if not _has_claims(node, "reserved"):
        yield "the host and the port are not reserved"
    agent = _start_agent(piko, stack, node)

    def has_returned() -> bool:
        agent.ensure_running()
        return _has_claims(node, "active")

    wait_for("the agent to get its host and its port again", has_returned)


def _check_succession(piko: Program, stack: ExitStack, released: Path) -> Iterator[str]:
    node = _start_from(piko, stack, released, KEYS[released.name])
    closed = [tenant for tenant in STALE_KEYS if _is_closed(node, tenant)]
    if closed != (["reused"] if released.name == "stale" else []):
        yield f"the closed tenants are {closed}"


def _check_removal(piko: Program, stack: ExitStack, released: Path) -> Iterator[str]:
    node = _start_from(piko, stack, released, _without(KEYS[released.name], "removed"))
    revoked = [entry.get("tenant") for entry in node.call("GET", "/status/revocations").json()]
    if "removed" not in revoked:
        yield "a tenant that left the file while the node was stopped is not revoked"


def check(piko: Program) -> Iterator[str]:
    """Yield a message for each claim, tenant or owner that a release saved and a node does not know."""
    for saved in sorted(RELEASES.glob("*/owners/*")):
        for check_one in (_check_claims, _check_succession, _check_removal):
            with ExitStack() as stack:
                yield from (f"{saved.relative_to(RELEASES)}: {message}" for message in check_one(piko, stack, saved))


def write(binary: Path, out: Path) -> None:
    """Let an agent claim a host and a port, and give a tenant's ID to a new owner on one of two nodes."""
    with tempfile.TemporaryDirectory(prefix="piko-compat-") as scratch, ExitStack() as stack:
        piko = Program(binary, Path(scratch))
        current = start_node(piko, stack, "current", _config(out / "current", STALE_KEYS))
        config = _config(out / "stale", STALE_KEYS, (current.gossip,))
        stale = start_node(piko, stack, "stale", config)
        _start_agent(piko, stack, current)
        wait_for("the claims", lambda: _has_claims(stale, "active"))
        for keys in (_without(STALE_KEYS, "reused"), CURRENT_KEYS):
            write_config(piko, "current", _config(out / "current", keys))
            if (response := current.call("POST", "/reload")).status != 200:
                raise CheckError(f"the reload failed: {response.body!r}")
        wait_for("the former owner to be closed", lambda: _is_closed(stale, "reused"))
        for node in (stale, current):
            node.process.child.terminate()
            node.process.child.wait(TIMEOUT)


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
