"""A best-effort cache shared by the plugin's instances on one node."""

from wit_world.imports import cache

from ._values import Data, encode, milliseconds, string


def get(key: str) -> bytes | None:
    return cache.get(string(key))


def set(key: str, value: Data, ttl: float) -> None:
    """Store a value for at most `ttl` seconds."""
    cache.set(string(key), encode(value), milliseconds(ttl))


def delete(key: str) -> None:
    cache.delete(string(key))
