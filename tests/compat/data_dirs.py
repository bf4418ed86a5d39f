"""The data directories that each release wrote, stored under `releases/`.

To add those of a release, run
`tests/python tests/compat/data_dirs.py BINARY tests/compat/releases/COMMIT/data`. It needs
Pebble.
"""

import hashlib
import json
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from deployment import LOOPBACK, SECRET, Node, node_config, reserve_addr, sign, start_node, wait_for
from released_files import RELEASES
from testkit.client import request
from testkit.program import TIMEOUT, Program

CLUSTERS = {"with-secret": {"secret": SECRET}, "without-secret": {}}
NAMES = ("one.test", "two.test")
# Pebble issues certificates for this long, so that the fixtures need no renewal.
VALIDITY_SECONDS = 90 * 365 * 86_400
NEVER = 99_999_999_999

# The arguments of `piko token revoke`, and a token that they revoke.
REVOKED = {
    ("--id=stored-id",): sign({"jti": "stored-id"}),
    ("--subject=stored-subject",): sign({"sub": "stored-subject", "iat": 1}),
    ("fingerprint.token",): sign({"sub": "by-fingerprint", "exp": NEVER}),
    ("--subject=of-tenant", "--tenant=acme"): None,
}


def _start(piko: Program, stack: ExitStack, data_dir: Path, acme: dict[str, Any]) -> Node:
    config = {**node_config(), "data_dir": str(data_dir)}
    config["proxy"]["acme"] = {"email": "ops@piko.test", "names": NAMES, **acme}
    config["cluster"] |= CLUSTERS[data_dir.name]
    return start_node(piko, stack, data_dir.name, config)


def _served_certificate(node: Node, name: str) -> bytes | None:
    """Return the certificate of a handshake, which also proves that the node has its key."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, _, port = node.proxy.rpartition(":")
    with socket.create_connection((host, int(port)), TIMEOUT) as tcp:
        try:
            with context.wrap_socket(tcp, server_hostname=name) as tls:
                return tls.getpeercert(binary_form=True)
        except ssl.SSLError:
            return None


def _contents(path: Path) -> bytes:
    if path.name != "orders.json":
        return path.read_bytes()
    # Every release updates the digest of its ACME settings, and the check runs without Pebble's CA.
    orders = json.loads(path.read_bytes())
    orders["data"]["settings"][1] = ""
    return json.dumps(orders, sort_keys=True).encode()


def _digests(directory: Path) -> dict[Path, bytes]:
    files = (path for path in directory.rglob("*") if path.is_file())
    return {path.relative_to(directory): hashlib.sha256(_contents(path)).digest() for path in files}


def _check_one(piko: Program, released: Path) -> Iterator[str]:
    def stored(name: str) -> Any:
        return json.loads((released / name).read_bytes())["data"]

    copy = piko.scratch / released.parent.parent.name / released.name
    shutil.copytree(released, copy)
    with ExitStack() as stack:
        # The certificates are valid, so the node has no reason to contact their authority.
        node = _start(piko, stack, copy, {"directory": stored("certificates/_account.json")["record"]["directory"]})
        for name in NAMES:
            leaf = stored(f"certificates/{name}.json")["record"]["chain"].partition(ssl.PEM_FOOTER)[0] + ssl.PEM_FOOTER
            if _served_certificate(node, name) != ssl.PEM_cert_to_DER_cert(leaf):
                yield f"the certificate of {name} is not served"
        listed = node.call("GET", "/status/revocations").json()
        for entry in stored("revocations.json"):
            if not any(entry.items() <= other.items() for other in listed):
                yield f"the revocation of {entry['value']} is not listed"
        for args, token in REVOKED.items():
            headers = {"authorization": f"Bearer {token}"}
            if token and request(node.admin, "GET", "/status/revocations", headers).status != 401:
                yield f"the revocation {args[0]} is not enforced"
        # An account that cannot be read shows only here.
        yield from (f"logged {record}" for record in node.process.records() if record["level"].lower() == "error")
    if not _digests(released).items() <= _digests(copy).items():
        yield "a file was changed or deleted, which prevents a rollback"


def check(piko: Program) -> Iterator[str]:
    """Yield a message for everything in a released data directory that a node does not use."""
    for data in sorted(RELEASES.glob("*/data")):
        for name in CLUSTERS:
            yield from (f"{data.parent.name}/data/{name}: {message}" for message in _check_one(piko, data / name))


def _start_pebble(piko: Program, stack: ExitStack) -> dict[str, Any]:
    """Start a certificate authority that validates nothing, and return the node's settings for it."""
    piko.output("cert", "new", "api", "--host", LOOPBACK)
    addr = reserve_addr(stack)
    config = {
        "listenAddress": addr,
        "certificate": "certs/api.pem",
        "privateKey": "certs/api-key.pem",
        "certificateValidityPeriod": VALIDITY_SECONDS,
    }
    command = ["pebble", "-config", piko.write("pebble.json", json.dumps({"pebble": config}))]
    env = piko.environment({"PEBBLE_VA_ALWAYS_VALID": "1", "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"})
    pebble = subprocess.Popen(command, cwd=piko.scratch, env=env, stdout=subprocess.DEVNULL)
    stack.callback(pebble.wait)
    stack.callback(pebble.kill)
    wait_for("Pebble to listen", lambda: request(addr, "GET", "/"))
    return {"directory": f"https://{addr}/dir", "tls": {"root_cas": "certs/ca.pem"}}


def _write_one(piko: Program, data_dir: Path, acme: dict[str, Any]) -> None:
    with ExitStack() as stack:
        node = _start(piko, stack, data_dir, acme)
        for args, token in REVOKED.items():
            piko.write("fingerprint.token", token or "")
            env = {"PIKO_STATUS_TOKEN": sign({"exp": NEVER})}
            piko.output("token", "revoke", *args, f"--server.url=http://{node.admin}", env=env)
        wait_for("the certificates", lambda: all((data_dir / f"certificates/{name}.json").exists() for name in NAMES))


def write(binary: Path, out: Path) -> None:
    """Let a release fill a data directory of each kind."""
    with tempfile.TemporaryDirectory(prefix="piko-compat-") as scratch, ExitStack() as stack:
        piko = Program(binary, Path(scratch))
        acme = _start_pebble(piko, stack)
        for name in CLUSTERS:
            _write_one(piko, out / name, acme)


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
