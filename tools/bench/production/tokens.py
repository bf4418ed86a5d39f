"""Tokens as an identity provider issues them, and the cost of one that a node has not seen."""

import functools
import hmac
import json
import secrets
import socket
import sys
import time
from statistics import median

from oidc import base64url
from parts import Node, cpu
from plugins import capture

from production.chains import HOST, Settings, scope
from production.services import key_pair, openssl

COUNT = 1000
SECRET = secrets.token_hex(32)
#: The kind of key, and its configuration key.
KEYS = {"RS256": ("rsa", "rsa_public_key"), "ES256": ("ec", "ecdsa_public_key")}
#: Pipelined requests, whose responses fit in a socket's buffer.
BATCH = 50


def auth(algorithm: str) -> dict[str, str]:
    if algorithm not in KEYS:
        return {"hmac_secret_key": SECRET}
    kind, setting = KEYS[algorithm]
    key_pair(kind)
    return {setting: openssl(f"pkey -pubout -in {kind}.pem.key").decode()}


def sign(algorithm: str, subject: int = 0) -> str:
    now, grants = int(time.time()), {"endpoints": ["app", "upload", "events"]}
    claims = {"sub": f"user-{subject}", "jti": secrets.token_hex(8), "iat": now, "exp": now + 86_400, "piko": grants}
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": algorithm, "typ": "JWT"}, claims))
    if algorithm not in KEYS:
        return f"{signed}.{base64url(hmac.digest(SECRET.encode(), signed.encode(), 'sha256'))}"
    key_pair(KEYS[algorithm][0])
    tag = openssl(f"dgst -sha256 -sign {KEYS[algorithm][0]}.pem.key", signed.encode())
    if algorithm == "ES256":
        # From DER's two integers to 32 bytes each (RFC 7518, section 3.4).
        tag = b"".join(number[-32:].rjust(32, b"\0") for number in (tag[4 : 4 + tag[3]], tag[6 + tag[3] :]))
    return f"{signed}.{base64url(tag)}"


@functools.cache
def headers(algorithm: str) -> list[str]:
    return [f"Authorization: Bearer {sign(algorithm, subject)}\r\n" for subject in range(COUNT)]


def first_pass(proxy: Settings, credentials: list[str]) -> float:
    """Return a new node's µs of CPU per request, which it responds to by itself."""

    def send(batch: list[str]) -> None:
        client.sendall("".join(f"GET / HTTP/1.1\r\nHost: {HOST}\r\n{line}\r\n" for line in batch).encode())
        for _ in batch:
            if b" 204 " not in (status := responses.readline()):
                sys.exit(f"a token was refused: {status!r}")
            while responses.readline().strip():
                pass

    with scope():
        policy = {"routes": [{"path": "/", "respond": {"status": 204}}]}
        node = Node("first-pass", config={"proxy": {"endpoints": {"app": policy}, **proxy}})
        with socket.create_connection(("127.0.0.1", node.proxy), 10) as client, client.makefile("rb") as responses:
            send(credentials[:BATCH])
            before = cpu(node.process)
            for start in range(BATCH, COUNT, BATCH):
                send(credentials[start : start + BATCH])
            return float(cpu(node.process) - before) / (COUNT - BATCH) * 1e6


def new_token(rounds: int) -> str:
    added, references = [], []
    for _ in range(rounds):
        added.append(first_pass({"auth": auth("RS256")}, headers("RS256")) - first_pass({}, [""] * COUNT))
        speed = openssl("speed -mr -seconds 1 rsa2048").decode()
        references.append(1e6 / float(capture(r"\+F2:\d+:2048:[\d.]+:([\d.]+)", speed)[1]))
    ratio = median(ours / reference for ours, reference in zip(added, references, strict=True))
    return f"A new RS256 token adds {median(added):.0f} µs of CPU, {ratio:.1f} times a verification in `openssl speed`."
