"""The blocked, revoked and deleted tenants that each release saved and exported, stored under `releases/`.

To add those of a release, run
`tests/python tests/compat/withdrawals.py BINARY tests/compat/releases/COMMIT/withdrawals`.
"""

import json
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from deployment import LOOPBACK, SECRET, Node, admin_token, node_config, sign, start_node
from released_files import RELEASES
from saved_state import PRIVATE, Redis
from testkit.client import request
from testkit.program import Program

TENANTS = ("active", "blocked", "lifted", "revoked", "deleted")
DOCUMENT = {
    "proxy": {"endpoints": {"private": PRIVATE}, "tenants": {name: {"domains": [f"{name}.test"]} for name in TENANTS}},
    "upstream": {"tenants": [{"id": name, "auth": {"hmac_secret_key": SECRET + name}} for name in TENANTS]},
}
REVOCATIONS = (
    "--tenant=blocked --block",
    "--tenant=lifted --block",
    "--tenant=lifted --lift",
    "--tenant=revoked",
    "--tenant=active --subject=stolen --block",
)
# Whether an agent of this tenant and subject is admitted with a token from before the revocations, and with a new one.
ADMITTED = {
    ("active", "device"): (True, True),
    ("active", "stolen"): (False, False),
    ("blocked", "device"): (False, False),
    ("lifted", "device"): (False, True),
    ("revoked", "device"): (False, True),
    ("deleted", "device"): (False, False),
}
UPGRADE = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
}


def _start(piko: Program, stack: ExitStack, redis: Redis, **more: Any) -> Node:
    store = {"url": f"redis://{LOOPBACK}:{redis.port}", "timeout": "10s"}
    config = {**node_config(), "store": store, "dynamic": {"store": True}, **more}
    config["upstream"]["auth"] = {"hmac_secret_key": SECRET[::-1]}
    return start_node(piko, stack, "withdrawals", config)


def _admin(piko: Program, node: Node, *args: str) -> None:
    piko.output(*args, f"--server.url=http://{node.admin}", env={"PIKO_STATUS_TOKEN": admin_token()})


def _check_agents(node: Node) -> Iterator[str]:
    for (tenant, subject), admitted in ADMITTED.items():
        for issued, expected in zip((1, int(time.time())), admitted, strict=True):
            token = sign({"sub": subject, "iat": issued, "piko": {"endpoints": ["shop"]}}, SECRET + tenant)
            headers = {**UPGRADE, "authorization": f"Bearer {token}", "x-piko-tenant-id": tenant}
            status = request(node.upstream, "GET", "/piko/v1/upstream/shop", headers).status
            if status != (101 if expected else 401):
                yield f"{subject} of tenant {tenant} gets {status} with a token issued at {issued}"


def _check_hosts(node: Node, statuses: dict[str, int]) -> Iterator[str]:
    for host, expected in {"private.example.test": 403, **statuses}.items():
        if (status := request(node.proxy, "GET", "/", {"host": host}).status) != expected:
            yield f"{host} responds with {status}, not {expected}"


def _check_data_dir(piko: Program, stack: ExitStack, released: Path) -> Iterator[str]:
    copy = shutil.copytree(released, piko.scratch / f"withdrawals-{released.parent.parent.name}")
    node = _start(piko, stack, Redis(piko, stack), data_dir=str(copy))
    yield from _check_agents(node)
    yield from _check_hosts(node, {"shop.deleted.test": 400})


def _check_store(piko: Program, stack: ExitStack, released: Path) -> Iterator[str]:
    redis = Redis(piko, stack)
    redis.restore(json.loads(released.read_bytes()))
    yield from _check_hosts(_start(piko, stack, redis), {"shop.deleted.test": 400})


def _check_export(piko: Program, stack: ExitStack, released: Path) -> Iterator[str]:
    node = _start(piko, stack, Redis(piko, stack))
    _admin(piko, node, "apply", "-f", str(released), "--prune")
    yield from _check_agents(node)
    yield from _check_hosts(node, {})


def check(piko: Program) -> Iterator[str]:
    """Yield a message for each access that differs from what a release granted or withdrew."""
    checks = {"data": _check_data_dir, "store.json": _check_store, "export.json": _check_export}
    for saved in sorted(RELEASES.glob("*/withdrawals")):
        for name, check_one in checks.items():
            with ExitStack() as stack:
                path = saved / name
                yield from (f"{path.relative_to(RELEASES)}: {message}" for message in check_one(piko, stack, path))


def write(binary: Path, out: Path) -> None:
    """Let a release withdraw access in every way, and then export."""
    with tempfile.TemporaryDirectory(prefix="piko-compat-") as scratch, ExitStack() as stack:
        piko = Program(binary, Path(scratch))
        redis = Redis(piko, stack)
        node = _start(piko, stack, redis, data_dir=str(out / "data"))
        _admin(piko, node, "apply", "-f", piko.write("document.json", json.dumps(DOCUMENT)))
        for args in REVOCATIONS:
            _admin(piko, node, "token", "revoke", *args.split())
        node.call("DELETE", "/config/tenants/deleted")
        _admin(piko, node, "export", str(out / "export.json"))
        node.process.child.terminate()
        node.process.child.wait()
        (out / "store.json").write_text(json.dumps(redis.dump(), indent=2, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
