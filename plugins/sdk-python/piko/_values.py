"""Conversions between Python values and the contract's."""

import enum
import math
from collections.abc import Iterable, Mapping

Data = str | bytes
Headers = Mapping[str, str] | Iterable[tuple[str, str]]


class Action(enum.Enum):
    READ_BODY = enum.auto()
    OBSERVE_BODY = enum.auto()
    ALLOW = enum.auto()


def encode(value: Data) -> bytes:
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    # Unlike bytes(), memoryview rejects an integer.
    return value if type(value) is bytes else bytes(memoryview(value))


def decode(value: bytes) -> str:
    """Decode a header value. Bytes that are not UTF-8 survive a round trip."""
    return value.decode(errors="surrogateescape")


def string(value: str) -> str:
    """Check an argument, because the bindings trap without a position on a wrong type or a lone surrogate."""
    if not isinstance(value, str):
        raise TypeError(f"expected str, got {type(value).__name__}")
    value.encode()
    return value


def pairs(headers: Headers) -> list[tuple[str, str]]:
    return list(headers.items() if isinstance(headers, Mapping) else headers)


def encode_headers(headers: Headers) -> list[tuple[str, bytes]]:
    return [(string(name), encode(value)) for name, value in pairs(headers)]


def decode_headers(headers: list[tuple[str, bytes]]) -> list[tuple[str, str]]:
    return [(name, decode(value)) for name, value in headers]


def milliseconds(seconds: float) -> int:
    return max(0, math.ceil(seconds * 1000))
