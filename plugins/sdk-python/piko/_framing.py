"""Transforms that receive whole lines or server-sent events, wherever the chunks end."""

from collections.abc import Callable

from ._body import Chunk, Transform
from ._http import Request
from ._values import Data, encode

# Bounds what a peer can make the plugin hold. It is also the default limit of one chunk's output.
MAX_HELD = 1 << 20


class Event:
    """A server-sent event (HTML Standard, section 9.2.6). `str()` returns its text."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __str__(self) -> str:
        return self._text

    def _values(self, name: str) -> list[str]:
        fields = [line.partition(":") for line in self._text.split("\n") if line]
        return [value.removeprefix(" ") for field, _, value in fields if field == name]

    def field(self, name: str) -> str | None:
        """Return the last value of a field, such as `event` or `id`."""
        values = self._values(name)
        return values[-1] if values else None

    @property
    def data(self) -> str | None:
        """The values of all `data` fields, joined with LF."""
        values = self._values("data")
        return "\n".join(values) if values else None

    def set_data(self, data: str) -> None:
        """Replace the data, which may have several lines. Other fields and comments stay."""
        others = [line for line in self._text.split("\n") if line and line.partition(":")[0] != "data"]
        data = data.replace("\r\n", "\n").replace("\r", "\n").replace("\n", "\ndata: ")
        # Clients discard a truncated event, so it must not become complete.
        ending = "\n\n" if self._text.endswith("\n\n") else "\n"
        self._text = "\n".join([*others, f"data: {data}{ending}"])


def lines(transform: Callable[[Request, bytes], Data]) -> Transform:
    """Adapt a function of one line for `transform_body`. Create one for each body.

    A line includes its LF or CRLF, which the last may lack. One of more than 1 MiB fails the transform.
    """
    held = bytearray()

    def on_chunk(request: Request, chunk: Chunk) -> bytes:
        return b"".join([encode(transform(request, line)) for line in _split(held, chunk, b"\n", "a line")])

    return on_chunk


def events(transform: Callable[[Request, Event], Event | Data]) -> Transform:
    """Adapt a function of one server-sent event for `transform_body`. Create one for each body.

    The function also receives blocks of comments, and a last event that lacks its blank line. CR and CRLF become LF.
    An event of more than 1 MiB fails the transform.
    """
    held, follows_cr = bytearray(), False

    def on_block(request: Request, block: bytes) -> bytes:
        if block == b"\n":
            return block
        result = transform(request, Event(block.decode(errors="replace").removeprefix("\ufeff")))
        return encode(str(result) if isinstance(result, Event) else result)

    def on_chunk(request: Request, chunk: Chunk) -> bytes:
        nonlocal follows_cr
        # A CR ends its line at once, because waiting for an LF would delay the event.
        data = chunk.data.removeprefix(b"\n") if follows_cr else chunk.data
        if chunk.data:
            follows_cr = data.endswith(b"\r")
        chunk = Chunk(data.replace(b"\r\n", b"\n").replace(b"\r", b"\n"), chunk.end)
        return b"".join([on_block(request, block) for block in _split(held, chunk, b"\n\n", "a server-sent event")])

    return on_chunk


def _split(held: bytearray, chunk: Chunk, delimiter: bytes, unit: str) -> list[bytes]:
    """Add a chunk to `held`, and remove the frames that it completes. A lone LF is a frame too."""
    searched = max(len(held) - 1, 0)
    held += chunk.data
    frames = []
    while held:
        ending = b"\n" if held.startswith(b"\n") else delimiter
        found = held.find(ending, searched)
        size = len(held) if found < 0 else found + len(ending)
        if size > MAX_HELD:
            raise ValueError(f"{unit} exceeds 1 MiB; transform this body by chunk")
        if found < 0 and not chunk.end:
            break
        frames.append(bytes(held[:size]))
        del held[:size]
        searched = 0
    return frames
