"""Former key names, which neither the help nor the schema lists.

Each must still set its current key from a file, a flag and an environment variable.
"""

import json
from collections.abc import Iterator
from typing import Any

from settings import effective, flag, flatten, variable
from snapshot import HERE
from testkit.program import Program

RSA_KEY = (HERE / "fixtures/rsa-public.pem").read_text(encoding="ascii")
EC_KEY = (HERE / "fixtures/ec-public.pem").read_text(encoding="ascii")

# The former key, the current key and a valid value that is not the default.
ALIASES: dict[str, list[tuple[str, str, str | int | bool]]] = {
    "server": [
        ("auth.token_audience", "upstream.auth.audience", "audience"),
        ("auth.token_ecdsa_public_key", "upstream.auth.ecdsa_public_key", EC_KEY),
        ("auth.token_hmac_secret_key", "upstream.auth.hmac_secret_key", "0123456789abcdef" * 2),
        ("auth.token_issuer", "upstream.auth.issuer", "issuer"),
        ("auth.token_rsa_public_key", "upstream.auth.rsa_public_key", RSA_KEY),
        ("gossip.advertise_addr", "cluster.gossip.advertise_addr", "127.0.0.1:7001"),
        ("gossip.bind_addr", "cluster.gossip.bind_addr", "127.0.0.1:7002"),
        ("gossip.interval", "cluster.gossip.interval", "200ms"),
        ("gossip.max_packet_size", "cluster.gossip.max_packet_size", 1300),
        ("proxy.gateway_timeout", "proxy.timeout", "7s"),
        ("proxy.tls.client.cert", "cluster.peer.tls.client.cert", "/cert.pem"),
        ("proxy.tls.client.insecure_skip_verify", "cluster.peer.tls.client.insecure_skip_verify", True),
        ("proxy.tls.client.key", "cluster.peer.tls.client.key", "/key.pem"),
        ("proxy.tls.client.root_cas", "cluster.peer.tls.client.root_cas", "/ca.pem"),
        ("proxy.tls.client.server_name", "cluster.peer.tls.client.server_name", "node.example"),
        ("server.graceful_shutdown_timeout", "grace_period", "8s"),
    ],
    "agent": [
        ("admin.bind_addr", "server.bind_addr", "127.0.0.1:7003"),
        ("auth.api_key", "connect.token", "token"),
        ("forwarder.timeout", "timeout", "7s"),
        ("server.heartbeat_interval", "tunnel.ping_interval", "8s"),
        ("server.heartbeat_timeout", "tunnel.ping_timeout", "9s"),
        ("server.url", "connect.url", "https://node.example"),
    ],
}


def _nested(values: dict[str, str | int | bool]) -> dict[str, Any]:
    root: dict[str, Any] = {}
    for key, value in values.items():
        *parents, name = key.split(".")
        section = root
        for parent in parents:
            section = section.setdefault(parent, {})
        section[name] = value
    return root


def _text(value: str | int | bool) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _check_batch(piko: Program, kind: str, aliases: list[tuple[str, str, str | int | bool]]) -> Iterator[str]:
    expected = flatten(effective(piko, kind, *(f"{flag(new)}={_text(value)}" for _, new, value in aliases)))
    values = {old: value for old, _, value in aliases}
    file = piko.write("aliases.yaml", json.dumps(_nested(values)))
    outputs = {
        "key": effective(piko, kind, f"--config.path={file}"),
        "flag": effective(piko, kind, *(f"{flag(old)}={_text(value)}" for old, value in values.items())),
        "variable": effective(piko, kind, env={variable(old): _text(value) for old, value in values.items()}),
    }
    for source, output in outputs.items():
        actual = flatten(output)
        for old, new, _ in aliases:
            if actual.get(new) != expected[new]:
                yield f"{kind}: the {source} for `{old}` no longer sets `{new}`"


def check(piko: Program) -> Iterator[str]:
    """Yield a message for each former name that has lost its effect."""
    for kind, aliases in ALIASES.items():
        # `insecure_skip_verify` conflicts with `root_cas`, so it runs on its own.
        alone = [alias for alias in aliases if alias[0].endswith("insecure_skip_verify")]
        for batch in filter(None, (alone, [alias for alias in aliases if alias not in alone])):
            yield from _check_batch(piko, kind, batch)
