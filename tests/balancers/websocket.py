"""Unfragmented WebSocket frames (RFC 6455, section 5.2)."""

import itertools
from typing import BinaryIO, NamedTuple

TEXT, BINARY, CLOSE = 1, 2, 8
FINAL = 0x80
MASKED = 0x80


class Frame(NamedTuple):
    opcode: int
    payload: bytes


def encode_frame(frame: Frame, mask: bytes = b"") -> bytes:
    """A client passes a mask of four bytes, and a server passes none."""
    size = len(frame.payload)
    if size < 126:
        code, extended = size, b""
    elif size < 65_536:
        code, extended = 126, size.to_bytes(2, "big")
    else:
        code, extended = 127, size.to_bytes(8, "big")
    if mask:
        code |= MASKED
    return bytes([FINAL | frame.opcode, code]) + extended + mask + apply_mask(frame.payload, mask)


def read_frame(stream: BinaryIO) -> Frame | None:
    """Return the next frame, or None at the end of the stream."""
    head = stream.read(2)
    if len(head) < 2:
        return None
    size = head[1] & ~MASKED
    if size >= 126:
        size = int.from_bytes(stream.read(2 if size == 126 else 8), "big")
    mask = stream.read(4) if head[1] & MASKED else b""
    return Frame(head[0] & ~FINAL, apply_mask(stream.read(size), mask))


def apply_mask(payload: bytes, mask: bytes) -> bytes:
    if not mask:
        return payload
    return bytes(byte ^ key for byte, key in zip(payload, itertools.cycle(mask)))
