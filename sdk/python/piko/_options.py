"""The keyword arguments of all listeners. The native module validates them."""

import json
import math
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Literal, TypedDict

from ._error import PikoError
from ._events import Event

_CALLBACKS = ("token_provider", "on_event")


class Options(TypedDict, total=False):
    """The keyword arguments of `forward`, `listen` and `serve`.

    One that is missing or None comes from the same `PIKO_*` variable as in `piko agent`. Durations are in seconds.
    """

    url: str | None
    """The cluster's upstream port. Default: http://localhost:8001."""
    token: str | None
    token_file: str | os.PathLike[str] | None
    """A file with the token. When it changes, open tunnels switch to the new token."""
    token_provider: Callable[[], str | Awaitable[str]] | None
    """Called before each handshake, and before the token expires."""
    tenant: str | None
    ca_file: str | os.PathLike[str] | None
    """PEM certificates to trust instead of the system's."""
    cert_file: str | os.PathLike[str] | None
    """A client certificate, with its key in `key_file`."""
    key_file: str | os.PathLike[str] | None
    server_name: str | None
    """The name that the node's certificate must match."""
    proxy_url: str | None
    transport: Literal["auto", "upgrade", "websocket"] | None
    headers: Sequence[str] | None
    """Extra handshake headers, as `NAME: VALUE`."""
    tunnels: int | None
    connect_timeout: float | None
    """The time limit for the first connection. Default: 30."""
    timeout: float | None
    """The time limit for response headers. Default: 60."""
    grace_period: float | None
    """How long closing waits for requests in flight. Default: 60."""
    tcp: bool | None
    """Register a TCP listener instead of an HTTP one."""
    hosts: Sequence[str] | None
    """Host names to claim for the endpoint."""
    remote_port: int | None
    """A public port for a TCP listener, or 0 for any."""
    priority: int | None
    """From 0 (preferred) to 255."""
    allow_ips: Sequence[str] | None
    """The client addresses and CIDR ranges that may connect."""
    trusted_proxies: Sequence[str] | None
    """The load balancers in front of the nodes, which are skipped to find an HTTP client's address."""
    on_event: Callable[[Event], object] | None
    """Called on the event loop, or for `forward` on a background thread."""


def encode_call(endpoint: str, addr: str | None, options: Options) -> str:
    """Return the argument of `_native.start`."""
    given: Mapping[str, object] = options
    for name in _CALLBACKS:
        if given.get(name) is not None and not callable(given[name]):
            raise PikoError("invalid_config", f"{name}: must be callable")
    return json.dumps(
        {
            "endpoint": endpoint,
            "addr": addr,
            "has_token_provider": options.get("token_provider") is not None,
            "options": {
                name: _encode(value) for name, value in given.items() if value is not None and name not in _CALLBACKS
            },
            "env": {name: value for name, value in os.environ.items() if name.startswith("PIKO_")},
        },
        default=lambda _: None,
    )


def _encode(value: object) -> object:
    """Convert a path. Like any other value that JSON lacks, infinity becomes null, which is rejected by name."""
    if isinstance(value, float) and not math.isfinite(value):
        return None
    return os.fspath(value) if isinstance(value, os.PathLike) else value
