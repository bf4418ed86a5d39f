"""`listen`: an endpoint's connections as asyncio streams."""

import asyncio
import socket
from typing import Any, Self, Unpack

from . import _native
from ._agent import WAKEUP_BYTES, Agent
from ._error import PikoError
from ._listener import AsyncListener
from ._options import Options


class Acceptor:
    """The queue of an agent's accepted connections."""

    def __init__(self, agent: Agent) -> None:
        self._native = agent.native
        self._wakeup = agent.connection_wakeup
        self._changed = asyncio.Event()
        self._has_ended = False
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._wakeup, self._wake)

    async def accept(self) -> _native.Connection | None:
        """Return the next connection, or None after the last. Safe to cancel."""
        while (connection := self._native.next_connection()) is None and not self._has_ended:
            self._changed.clear()
            await self._changed.wait()
        return connection

    def close(self) -> None:
        """Close the connections that were not accepted."""
        self._native.stop_accepting()
        self._end()

    def _wake(self) -> None:
        if not self._wakeup.recv(WAKEUP_BYTES):
            self._end()
        self._changed.set()

    def _end(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._loop.remove_reader(self._wakeup)
            self._wakeup.close()
            self._changed.set()


class StreamListener(AsyncListener):
    """An endpoint whose connections the program accepts: `async for reader, writer in listener`.

    `writer.get_extra_info("peername")` is the client's IP address and port. The port is 0 if it is unknown.
    """

    def __init__(self, agent: Agent) -> None:
        super().__init__(agent)
        self._acceptor = Acceptor(agent)

    async def accept(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Wait for a connection. Raise `PikoError` once the listener is closed."""
        try:
            return await anext(self)
        except StopAsyncIteration:
            raise PikoError("closed", "the listener is closed") from None

    async def aclose(self) -> None:
        """Unregister the endpoint, and wait up to `grace_period` for the accepted connections to close."""
        self._agent.native.close()
        self._acceptor.close()
        await super().aclose()

    def abort(self) -> None:
        """Close the listener, and reset its connections."""
        self._agent.native.abort()

    async def __aexit__(self, *exception: object) -> None:
        # On Ctrl-C, the handlers are canceled only after this returns, so it must not wait for them.
        if exception[0] is not None:
            self.abort()
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        connection = await self._acceptor.accept()
        if connection is None:
            await self.wait_closed()
            raise StopAsyncIteration
        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader()
        protocol = _Protocol(reader, connection)
        sock = socket.socket(fileno=connection.take_socket())
        transport, _ = await loop.connect_accepted_socket(lambda: protocol, sock)
        writer = _Writer(transport, protocol, reader, loop)
        writer.client = connection.client()
        return reader, writer


class _Protocol(asyncio.StreamReaderProtocol):
    """Reports a reset as an error instead of EOF, which is all that the socket pair can signal."""

    def __init__(self, reader: asyncio.StreamReader, connection: _native.Connection) -> None:
        super().__init__(reader)
        self._reader = reader
        self._connection = connection

    def eof_received(self) -> bool | None:
        if self._connection.was_reset():
            self._reader.set_exception(ConnectionResetError("the connection was reset"))
            return False
        return super().eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection.release()
        super().connection_lost(exc)


class _Writer(asyncio.StreamWriter):
    client: tuple[str, int] | None = None

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self.client or default) if name == "peername" else super().get_extra_info(name, default)


async def listen(endpoint: str, **options: Unpack[Options]) -> StreamListener:
    """Register an endpoint, and return once a node has confirmed it.

    With `tcp=True`, connections carry the client's bytes. Otherwise they carry HTTP/1.1 requests.
    """
    agent = Agent(endpoint, None, options, loop=asyncio.get_running_loop())
    await agent.connect_async()
    return StreamListener(agent)
