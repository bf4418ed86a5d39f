"""The plugin's key-value store. With `store.url`, all nodes share it. Times are in seconds; failures raise `Error`."""

from typing import NamedTuple

from wit_world.imports import counters, kv

from ._errors import attempt
from ._values import Data, encode, milliseconds, string


class Count(NamedTuple):
    value: int
    """The total in the current window."""
    reset: float
    """Seconds until the window ends."""


def _expiry(ttl: float | None) -> int | None:
    return None if ttl is None else milliseconds(ttl)


def get(key: str) -> bytes | None:
    return attempt("kv.get", kv.get, string(key))


def set(key: str, value: Data, ttl: float | None = None) -> None:
    attempt("kv.set", kv.set, string(key), encode(value), _expiry(ttl))


def set_if_absent(key: str, value: Data, ttl: float | None = None) -> bool:
    """Atomically store a value unless the key exists, and return whether it was stored."""
    return attempt("kv.set_if_absent", kv.set_if_absent, string(key), encode(value), _expiry(ttl))


def delete(key: str) -> None:
    attempt("kv.delete", kv.delete, string(key))


def increment(key: str, delta: int = 1, ttl: float | None = None) -> int:
    """Atomically add `delta` and return the new value. Only a new counter uses `ttl`."""
    return attempt("kv.increment", kv.increment, string(key), delta, _expiry(ttl))


def count(key: str, delta: int, window: float) -> Count:
    """Add to a fixed-window counter."""
    result = attempt("kv.count", counters.add, string(key), delta, milliseconds(window))
    return Count(result.value, result.reset_ms / 1000)
