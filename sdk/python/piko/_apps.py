"""The middleware between uvicorn and the user's application."""

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterator, MutableMapping
from typing import Any, Literal

from ._error import PikoError

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
AsgiApp = Callable[[Message, Receive, Send], Awaitable[None]]
Interface = Literal["auto", "asgi", "wsgi"]

# The keys of the client's address and of the socket in a connection's `state`, which uvicorn copies into each scope.
CLIENT = "piko.client"
SOCKET = "piko.socket"
# The scope key of the `threading.Event` that stops a WSGI response.
_DISCONNECTED = "piko.disconnected"


def as_asgi(app: Callable[..., Any], interface: Interface, threads: int) -> AsgiApp:
    if not callable(app):
        raise PikoError("invalid_config", f"app: must be an ASGI or WSGI application, not {type(app).__name__}")
    if interface not in ("auto", "asgi", "wsgi"):
        raise PikoError("invalid_config", f"interface: must be 'auto', 'asgi' or 'wsgi', not {interface!r}")
    if not isinstance(threads, int) or threads < 1:
        raise PikoError("invalid_config", "threads: must be an integer, 1 or more")
    is_asgi = _looks_like_asgi(app) if interface == "auto" else interface == "asgi"
    return _with_client(app if is_asgi else _WsgiApp(app, threads))


def _looks_like_asgi(app: Callable[..., Any]) -> bool:
    if inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(type(app).__call__):
        return True
    # A plain function may return a coroutine. Unlike a WSGI application, it needs three arguments.
    try:
        inspect.signature(app).bind("environ", "start_response")
    except TypeError:
        return True
    except ValueError:  # no signature is available
        pass
    return False


def _with_client(app: AsgiApp) -> AsgiApp:
    """Put the client's address and scheme into the scope, in place of the socket pair's."""

    async def wrapper(scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] != "lifespan":
            scope["client"] = scope["state"].pop(CLIENT)
            scope[SOCKET] = scope["state"].pop(SOCKET)
            scope["server"] = None
            # The node replaces this header, unless it comes from one of `proxy.trusted_proxies`.
            scheme = next((value for name, value in scope["headers"] if name == b"x-forwarded-proto"), b"")
            if scheme.partition(b",")[0].strip().lower() in (b"https", b"wss"):
                scope["scheme"] = "wss" if scope["type"] == "websocket" else "https"
        await app(scope, receive, _with_connection_close(send) if scope.get("method") == "HEAD" else send)

    return wrapper


def _with_connection_close(send: Send) -> Send:
    """A response to HEAD ends with its headers. If the application streams on, a reused connection would stall."""

    async def wrapper(message: Message) -> None:
        if message["type"] == "http.response.start":
            message = {**message, "headers": [*message.get("headers", ()), (b"connection", b"close")]}
        await send(message)

    return wrapper


class _WsgiApp:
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
        body = self._app(environ, start_response)
        try:
            for chunk in body:
                # An endless response would otherwise keep its thread forever. An unread body holds back the
                # disconnect message, so the socket is checked too.
                if scope[_DISCONNECTED].is_set() or scope[SOCKET].fileno() < 0:
                    return
                yield chunk
        finally:
            if hasattr(body, "close"):
                body.close()
