"""`serve` and `start_server`: uvicorn on an endpoint's connections."""

import asyncio
import contextlib
import functools
import logging
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Unpack

from ._agent import Agent, logger
from ._apps import Interface, as_asgi
from ._asgi import CLIENT, SOCKET
from ._error import PikoError
from ._listener import AsyncListener
from ._options import Options
from ._streams import Acceptor

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)

# The agents of the running servers, each with its endpoint, tenant and cluster.
_serving: dict[Agent, tuple[object, ...]] = {}


class Server(AsyncListener):
    """An application that is served on an endpoint."""

    def __init__(self, agent: Agent, uvicorn: Any) -> None:
        super().__init__(agent)
        self._uvicorn = uvicorn
        self._running = asyncio.create_task(self._run())

    async def aclose(self) -> None:
        """Unregister the endpoint, wait up to `grace_period` for requests in flight, then end the lifespan."""
        self._uvicorn.should_exit = True
        await asyncio.shield(self._running)

    async def wait_closed(self) -> None:
        """Wait until the server is closed. Raise `PikoError` if an error closed it."""
        await asyncio.shield(self._running)
        await super().wait_closed()

    async def _run(self) -> None:
        agent, uvicorn = self._agent, self._uvicorn
        acceptor = Acceptor(agent)
        accepting = asyncio.create_task(self._accept(acceptor))
        try:
            await uvicorn.main_loop()
            deadline = time.monotonic() + agent.grace_period
            agent.native.close()
            # The agent drains HTTP requests. Uvicorn's shutdown would close connections whose request it has yet to
            # read, so it comes last, but WebSockets would never end by themselves.
            for connection in list(uvicorn.server_state.connections):
                if type(connection) is uvicorn.config.ws_protocol_class:
                    uvicorn.server_state.connections.discard(connection)
                    connection.shutdown()
            await agent.closed.wait_async()
            if uvicorn.config.timeout_graceful_shutdown is None:
                uvicorn.config.timeout_graceful_shutdown = max(0, deadline - time.monotonic())
            await uvicorn.shutdown()
        finally:
            _serving.pop(agent, None)
            agent.native.abort()
            accepting.cancel()
            acceptor.close()

    async def _accept(self, acceptor: Acceptor) -> None:
        loop, uvicorn = asyncio.get_running_loop(), self._uvicorn
        while connection := await acceptor.accept():
            stream = socket.socket(fileno=connection.take_socket())
            protocol = functools.partial(
                uvicorn.config.http_protocol_class,
                config=uvicorn.config,
                server_state=uvicorn.server_state,
                app_state={**uvicorn.lifespan.state, CLIENT: connection.client(), SOCKET: stream},
            )
            await loop.connect_accepted_socket(protocol, stream)
            # Uvicorn never half-closes.
            connection.release()
        uvicorn.should_exit = True


async def start_server(
    app: Callable[..., Any],
    endpoint: str,
    *,
    interface: Interface = "auto",
    threads: int = 32,
    uvicorn_options: Mapping[str, Any] | None = None,
    **options: Unpack[Options],
) -> Server:
    """Start an ASGI or WSGI application on an endpoint, and return once a node has confirmed it.

    `threads` limits the concurrent requests of a WSGI application. `uvicorn_options` go to `uvicorn.Config`.
    """
    if options.get("tcp"):
        raise PikoError("invalid_config", "tcp: an application needs an HTTP listener; use `listen` for TCP")
    uvicorn = _create_uvicorn(as_asgi(app, interface, threads), uvicorn_options or {})
    with contextlib.suppress(SystemExit):
        await uvicorn.startup(sockets=[])
    if not uvicorn.started:
        raise PikoError("startup_failed", "the application's lifespan startup failed; its error is in the log")
    try:
        agent = Agent(endpoint, None, options, loop=asyncio.get_running_loop())
        await agent.connect_async()
    except BaseException:
        await uvicorn.lifespan.shutdown()
        raise
    _warn_of_duplicate(agent, options)
    server = Server(agent, uvicorn)
    logging.getLogger("uvicorn.error").info("Serving %s", server.url or f"endpoint {endpoint}")
    return server


def serve(
    app: Callable[..., Any],
    endpoint: str,
    *,
    interface: Interface = "auto",
    threads: int = 32,
    uvicorn_options: Mapping[str, Any] | None = None,
    **options: Unpack[Options],
) -> None:
    """Like `start_server`, but block until Ctrl-C or SIGTERM, and return after a graceful shutdown."""

    async def run() -> None:
        with contextlib.suppress(asyncio.CancelledError), _cancel_on_signal():
            async with await start_server(
                app, endpoint, interface=interface, threads=threads, uvicorn_options=uvicorn_options, **options
            ) as server:
                try:
                    await server.wait_closed()
                except asyncio.CancelledError:
                    # Libraries such as sse-starlette hook this method to end their streams.
                    server._uvicorn.handle_exit(signal.SIGTERM, None)
                    raise

    with contextlib.suppress(RuntimeError):
        asyncio.get_running_loop()
        raise PikoError("invalid_config", "serve cannot run inside an event loop; use `await start_server(...)`")
    asyncio.run(run())


def _warn_of_duplicate(agent: Agent, options: Options) -> None:
    """Two servers on one endpoint are valid, but usually mean that a notebook cell ran twice."""
    key = agent.endpoint, options.get("tenant"), options.get("url")
    if any(other_key == key and not other.is_inherited() for other, other_key in list(_serving.items())):
        logger.warning(
            "%s: this process already serves the endpoint, so requests are split between both applications; "
            "to replace the first, call `await server.aclose()` on it",
            agent.endpoint,
        )
    _serving[agent] = key


def _create_uvicorn(app: Callable[..., Any], options: Mapping[str, Any]) -> Any:
    # Imported here, because `forward` and `listen` should not pay for it.
    import uvicorn  # type: ignore[import-not-found, unused-ignore]

    # The agent has resolved the client's address. With `proxy_headers`, a header could override it.
    settings: dict[str, Any] = {"proxy_headers": False, **options}
    config = uvicorn.Config(app, interface="asgi3", **settings)
    config.load()
    server = uvicorn.Server(config)
    server.lifespan = config.lifespan_class(config)
    return server


@contextlib.contextmanager
def _cancel_on_signal() -> Iterator[None]:
    """Cancel the current task on the first signal. A second one ends the process at once."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    numbers = _STOP_SIGNALS if threading.current_thread() is threading.main_thread() else ()

    def stop(*_: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_DFL)
        loop.call_soon_threadsafe(task.cancel)

    previous = {number: signal.signal(number, stop) for number in numbers}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
