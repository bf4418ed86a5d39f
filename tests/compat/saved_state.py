"""The dynamic document, undelivered events and store keys that each release wrote, stored under `releases/`.

To add those of a release, run `tests/python tests/compat/saved_state.py BINARY tests/compat/releases/COMMIT/state`.
"""

import hashlib
import http.server
import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from deployment import LOOPBACK, SECRET, Node, admin_token, node_config, reserve_addr, serve_http, start_node, wait_for
from released_files import RELEASES
from testkit.client import Response, request
from testkit.program import ROOT, TIMEOUT, CheckError, Program

PRIVATE = {"access": {"allow_ips": ["10.8.0.0/16"]}}
RATE_PERIOD_SECONDS = 86_400
ENTRIES = {
    "endpoints/private": PRIVATE,
    "endpoints/limited": {"rate_limit": {"requests": 1, "per": f"{RATE_PERIOD_SECONDS}s", "burst": 2}},
    "tenants/acme": {"proxy": {"domains": ["acme.test"]}, "upstream": {"auth": {"hmac_secret_key": SECRET[::-1]}}},
}
DELETED = "endpoints/deleted"


class Redis:
    """A `redis-server` that ends when `stack` closes."""

    def __init__(self, piko: Program, stack: ExitStack) -> None:
        self.port = reserve_addr(stack).rpartition(":")[2]
        command = ["redis-server", "--bind", LOOPBACK, "--port", self.port, "--save", ""]
        server = subprocess.Popen(command, cwd=piko.scratch, stdout=subprocess.DEVNULL)
        stack.callback(server.wait)
        stack.callback(server.kill)
        wait_for("Redis to listen", lambda: self.call("PING"))

    def call(self, *args: str) -> Any:
        """Run a command and return its reply."""
        command = ["redis-cli", "-h", LOOPBACK, "-p", self.port, "-e", "--json", *args]
        result = subprocess.run(command, capture_output=True, encoding="utf-8", timeout=TIMEOUT, check=False)
        if result.returncode != 0:
            raise ConnectionError(result.stderr)
        return json.loads(result.stdout)

    def dump(self) -> dict[str, Any]:
        """Return every string and hash."""
        read = {"string": "GET", "hash": "HGETALL"}
        return {key: self.call(read[self.call("TYPE", key)], key) for key in self.call("KEYS", "*")}

    def restore(self, keys: dict[str, Any]) -> None:
        """Write the result of `dump`."""
        for key, value in keys.items():
            if isinstance(value, str):
                self.call("SET", key, value)
            else:
                self.call("HSET", key, *(part for field in value.items() for part in field))


def _start(piko: Program, stack: ExitStack, redis: Redis, **more: Any) -> Node:
    probe = {"name": "probe", "path": str(ROOT / "tests/plugins/probe.wasm"), "endpoints": ["probe"], "timeout": "10s"}
    store = {"url": f"redis://{LOOPBACK}:{redis.port}", "timeout": "10s"}
    config = {**node_config(), "store": store, "dynamic": {"store": True}, "plugins": [probe], **more}
    return start_node(piko, stack, "saved-state", config)


def _start_saving(piko: Program, stack: ExitStack, redis: Redis, data_dir: Path, webhook: str) -> Node:
    return _start(piko, stack, redis, data_dir=str(data_dir), events={"webhooks": [{"url": webhook, "secret": SECRET}]})


def _get(node: Node, endpoint: str, script: str = "") -> Response:
    return request(node.proxy, "GET", "/", {"x-piko-endpoint": endpoint, "x-on-request": f"{script}; respond"})


def _check_document(node: Node) -> Iterator[str]:
    for entry, status in {**dict.fromkeys(ENTRIES, 200), DELETED: 404}.items():
        if node.call("GET", f"/config/{entry}").status != status:
            yield f"/config/{entry} does not respond with {status}"
    if _get(node, "private").status != 403:
        yield "the policy of `private` is not enforced"


def _check_data_dir(piko: Program, released: Path) -> Iterator[str]:
    delivered: list[Any] = []

    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            delivered.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response_only(204)
            self.end_headers()

    with ExitStack() as stack:
        copy = shutil.copytree(released, piko.scratch / f"state-{released.parent.parent.name}")
        # The file names its webhook by the digest of the URL, whose port differs in each run.
        webhook = f"http://{serve_http(stack, Webhook)}/events"
        spool = json.loads((copy / "webhooks.json").read_bytes())
        (saved,) = spool["data"]
        saved["webhook"] = hashlib.sha256(webhook.encode()).hexdigest()
        (copy / "webhooks.json").write_text(json.dumps(spool), encoding="utf-8")
        # The store is empty, so the document can only come from the directory.
        yield from _check_document(_start_saving(piko, stack, Redis(piko, stack), copy, webhook))

        def is_delivered(record: dict[str, Any]) -> bool:
            return any(record.items() <= other.items() for other in delivered)

        wait_for("the saved events", lambda: all(map(is_delivered, saved["records"])))


def _check_store(piko: Program, released: Path) -> Iterator[str]:
    keys = json.loads(released.read_bytes())
    with ExitStack() as stack:
        redis = Redis(piko, stack)
        redis.restore(keys)
        node = _start(piko, stack, redis)
        yield from _check_document(node)
        if (read := _get(node, "probe", "kv-get color; counter-add quota").body) != b"blue; 2":
            yield f"a plugin reads {read!r} for its value and its counter"
        _get(node, "limited")
        (rate,) = (key for key in keys if ":rate:" in key)
        if int(redis.call("GET", rate)) < int(keys[rate]) + RATE_PERIOD_SECONDS * 1_000_000:
            yield f"the rate limit does not continue from {rate}"


def check(piko: Program) -> Iterator[str]:
    """Yield a message for everything that a release saved and a node does not use."""
    for state in sorted(RELEASES.glob("*/state")):
        for path, check_one in ((state / "data", _check_data_dir), (state / "store.json", _check_store)):
            yield from (f"{path.relative_to(RELEASES)}: {message}" for message in check_one(piko, path))


def write(binary: Path, out: Path) -> None:
    """Let a release fill a store and a data directory, and shut down while its webhook is unreachable."""
    with tempfile.TemporaryDirectory(prefix="piko-compat-") as scratch, ExitStack() as stack:
        piko = Program(binary, Path(scratch))
        piko.link_plugin_cache()
        redis = Redis(piko, stack)
        node = _start_saving(piko, stack, redis, out / "data", f"http://{reserve_addr(stack)}/events")
        headers = {"authorization": f"Bearer {admin_token()}"}
        for entry, value in {**ENTRIES, DELETED: PRIVATE}.items():
            response = request(node.admin, "PUT", f"/config/{entry}", headers, json.dumps(value).encode())
            if response.status != 200:
                raise CheckError(f"{entry} is refused: {response.body!r}")
        node.call("DELETE", f"/config/{DELETED}")
        _get(node, "probe", "kv-set color blue; counter-add quota")
        _get(node, "limited")
        node.process.child.terminate()
        node.process.child.wait(TIMEOUT)
        (out / "store.json").write_text(json.dumps(redis.dump(), indent=2, sort_keys=True) + "\n", encoding="utf-8")


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
