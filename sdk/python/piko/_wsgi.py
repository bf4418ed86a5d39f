"""WSGI applications (PEP 3333) on an ASGI server."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any
from urllib.parse import unquote

from ._asgi import SOCKET, Message, Receive, Send

# The scope key of the `threading.Event` that stops a WSGI response.
_DISCONNECTED = "piko.disconnected"


class WsgiApp:
    """a2wsgi's thread pool, with the handling of disconnects and chunked requests that it lacks."""

    def __init__(self, app: Callable[..., Any], threads: int) -> None:
        from a2wsgi import WSGIMiddleware  # type: ignore[import-not-found, unused-ignore]

        self._app = app
        self._asgi: Callable[..., Awaitable[None]] = WSGIMiddleware(self._run, workers=threads)

    async def __call__(self, scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await self._asgi(scope, receive, send)
        # In `environ`, `X_User` would pass for an `X-User` that the node set.
        scope["headers"] = [(name, value) for name, value in scope["headers"] if b"_" not in name]
        disconnected = scope[_DISCONNECTED] = threading.Event()
        messages: asyncio.Queue[Message] = asyncio.Queue(1)

        async def read_ahead() -> None:
            while not disconnected.is_set():
                message = await receive()
                if message["type"] == "http.disconnect":
                    disconnected.set()
                await messages.put(message)

        async def receive_body() -> Message:
            if not (disconnected.is_set() and messages.empty()):
                message = await messages.get()
                if message["type"] != "http.disconnect":
                    return message
            # a2wsgi would report the end of the body.
            raise ConnectionResetError("the client disconnected")

        reading = asyncio.create_task(read_ahead())
        try:
            await self._asgi(scope, receive_body, send)
        finally:
            disconnected.set()
            reading.cancel()

    def _run(self, environ: Any, start_response: Any) -> Iterator[bytes]:
        environ["wsgi.input_terminated"] = True
        scope = environ["asgi.scope"]
        # a2wsgi adds a newline to the last line, and replaces the bytes of a path that are not UTF-8.
        stream = environ["wsgi.input"]
        stream.readlines = lambda _hint=-1: list(iter(stream.readline, b""))
        environ["PATH_INFO"] = unquote(scope["raw_path"].decode("latin-1"), "latin-1").removeprefix(
            environ["SCRIPT_NAME"]
        )
        response = _Response(start_response)
        body = self._app(environ, response.start)
        try:
            for chunk in body:
                # An endless response would otherwise keep its thread forever. An unread body holds back the
                # disconnect message, so the socket is checked too.
                if scope[_DISCONNECTED].is_set() or scope[SOCKET].fileno() < 0:
                    return
                response.send_head()
                yield chunk
            response.send_head()
        finally:
            if hasattr(body, "close"):
                body.close()


class _Response:
    """Holds the status and headers until the body starts, so that an application can replace them after an error."""

    def __init__(self, start_response: Callable[..., Callable[[bytes], None]]) -> None:
        self._start_response = start_response
        self._head: tuple[str, Any] | None = None
        self._write: Callable[[bytes], None] | None = None

    def start(self, status: str, headers: Any, exc_info: Any = None) -> Callable[[bytes], None]:
        if exc_info and self._write:
            raise exc_info[1].with_traceback(exc_info[2])
        self._head = status, headers
        return lambda data: self.send_head()(data)

    def send_head(self) -> Callable[[bytes], None]:
        if self._head is None:
            raise RuntimeError("the application did not call start_response")
        self._write = self._write or self._start_response(*self._head)
        return self._write
