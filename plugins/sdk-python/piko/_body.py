"""Bodies that are transformed as they stream."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from wit_world.imports import body

from ._errors import attempt
from ._values import Data, decode_headers, encode, string

if TYPE_CHECKING:
    from ._http import Request


@dataclass(frozen=True)
class Chunk:
    """A part of a body. Its methods work only until the transform returns."""

    data: bytes
    """At most 64 KiB. The boundaries are arbitrary: they may split a line or a UTF-8 sequence."""
    end: bool
    """Whether it is the last. Return everything that was held back."""

    def finish(self) -> None:
        """End the body after this chunk's output, as if it were complete. The rest of the input is discarded."""
        attempt("finish body", body.finish)

    def trailers(self) -> list[tuple[str, str]]:
        """Return the trailers, which arrive with the last chunk."""
        return decode_headers(body.trailers())

    def set_trailer(self, name: str, value: Data) -> None:
        """Replace all values of a trailer. Edits count only with the chunk that ends the body."""
        attempt(f"set trailer {name}", body.set_trailer, string(name), encode(value))

    def remove_trailer(self, name: str) -> None:
        attempt(f"remove trailer {name}", body.remove_trailer, string(name))


Transform = Callable[["Request", Chunk], Data]
"""Returns the bytes to send in place of a chunk. It may keep state, and return b"" to hold back bytes until a later
chunk. An exception aborts the message, whatever `on_error` says."""

# The node keeps this instance for one body.
_active: Transform | None = None


def register_transform(transform: Transform) -> None:
    global _active
    _active = transform


def run_transform(request: "Request", chunk: Chunk) -> bytes:
    global _active
    transform = _active
    if transform is None:
        raise RuntimeError("no hook has called transform_body")
    if chunk.end:
        _active = None
    return encode(transform(request, chunk))
