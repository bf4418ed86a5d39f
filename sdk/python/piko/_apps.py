"""The middleware between uvicorn and the user's application."""

import inspect
from collections.abc import Callable
from typing import Any, Literal
from urllib.parse import urlsplit

from ._asgi import CLIENT, SOCKET, AsgiApp, Message, Receive, Send
from ._error import PikoError
from ._wsgi import WsgiApp

Interface = Literal["auto", "asgi", "wsgi"]


def as_asgi(app: Callable[..., Any], interface: Interface, threads: int) -> AsgiApp:
    # An aiohttp application is callable, but with no arguments.
    if not callable(app) or not any(_accepts(app, count, follow_wrapped=False) for count in (2, 3)):
        problem = f"must be an ASGI or WSGI application, not {type(app).__name__}"
        raise PikoError("invalid_config", f"app: {problem}; run other servers on a local port, and use `forward`")
    if interface not in ("auto", "asgi", "wsgi"):
        raise PikoError("invalid_config", f"interface: must be 'auto', 'asgi' or 'wsgi', not {interface!r}")
    if not isinstance(threads, int) or threads < 1:
        raise PikoError("invalid_config", "threads: must be an integer, 1 or more")
    is_asgi = _looks_like_asgi(app) if interface == "auto" else interface == "asgi"
    return _with_client(app if is_asgi else WsgiApp(app, threads))


def _looks_like_asgi(app: Callable[..., Any]) -> bool:
    if inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(type(app).__call__):
        return True
    # A plain function may return a coroutine. Unlike a WSGI application, it needs three arguments.
    return not _accepts(app, 2)


def _accepts(app: Callable[..., Any], arguments: int, follow_wrapped: bool = True) -> bool:
    try:
        inspect.signature(app, follow_wrapped=follow_wrapped).bind(*range(arguments))
    except TypeError:
        return False
    except ValueError:  # no signature is available
        pass
    return True


def _with_client(app: AsgiApp) -> AsgiApp:
    """Put the client's address, the scheme and the public host into the scope, in place of the socket pair's."""

    async def wrapper(scope: Message, receive: Receive, send: Send) -> None:
        if scope["type"] != "lifespan":
            scope["client"] = scope["state"].pop(CLIENT)
            stream = scope["state"].pop(SOCKET)
            # ASGI middleware may copy the scope, which a socket does not allow.
            if isinstance(app, WsgiApp):
                scope[SOCKET] = stream
            # The node replaces this header, unless it comes from one of `proxy.trusted_proxies`.
            scheme = next((value for name, value in scope["headers"] if name == b"x-forwarded-proto"), b"")
            if scheme.partition(b",")[0].strip().lower() in (b"https", b"wss"):
                scope["scheme"] = "wss" if scope["type"] == "websocket" else "https"
            scope["server"] = _public_server(scope)
        await app(scope, receive, _with_connection_close(send) if scope.get("method") == "HEAD" else send)

    return wrapper


def _public_server(scope: Message) -> tuple[str, int] | None:
    host = next((value for name, value in scope["headers"] if name == b"host"), b"")
    try:
        url = urlsplit("//" + host.decode("latin-1"))
        port = url.port or (443 if scope["scheme"] in ("https", "wss") else 80)
    except ValueError:
        return None
    return (url.hostname, port) if url.hostname else None


def _with_connection_close(send: Send) -> Send:
    """A response to HEAD ends with its headers. If the application streams on, a reused connection would stall."""

    async def wrapper(message: Message) -> None:
        if message["type"] == "http.response.start":
            message = {**message, "headers": [*message.get("headers", ()), (b"connection", b"close")]}
        await send(message)

    return wrapper
