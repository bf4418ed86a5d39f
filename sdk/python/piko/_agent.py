"""The native listener, and the thread that dispatches its events.

All waiting happens in Python, on sockets and futures, so it releases the GIL and a signal can interrupt it.
"""

import asyncio
import contextlib
import inspect
import json
import logging
import os
import socket
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any, TypeVar

from . import _fork, _native
from ._error import PikoError
from ._events import Connected, Disconnected, Event, Failed
from ._options import Options, encode_call

logger = logging.getLogger("piko")

WAKEUP_BYTES = 4096

T = TypeVar("T")

_fork.install()


class Milestone:
    """An event that threads and coroutines can wait for, and that may carry an error."""

    def __init__(self) -> None:
        # The error is the result, since asyncio logs an exception that nobody retrieves.
        self._future: Future[PikoError | None] = Future()
        # Keeps a canceled waiter from canceling it for all others.
        self._future.set_running_or_notify_cancel()

    def reach(self, error: PikoError | None = None) -> None:
        if not self._future.done():
            self._future.set_result(error)

    def is_reached(self) -> bool:
        return self._future.done()

    def wait(self, timeout: float | None = None) -> PikoError | None:
        return self._future.result(timeout)

    async def wait_async(self) -> PikoError | None:
        return await asyncio.wrap_future(self._future)


class Agent:
    """An agent with one endpoint. Its thread keeps it alive until it is closed. Callbacks run on `loop`, if any."""

    def __init__(
        self, endpoint: str, addr: str | None, options: Options, loop: asyncio.AbstractEventLoop | None
    ) -> None:
        self.endpoint = endpoint
        self.ready, self.closed = Milestone(), Milestone()
        self.grace_period = 0.0  # in seconds, known once ready
        self._on_event = options.get("on_event")
        self._token_provider = options.get("token_provider")
        self._provider_error: BaseException | None = None
        self._loop = loop
        self._thread_id: int | None = None
        self._pid = os.getpid()
        # The loop holds only weak references to its tasks.
        self._callbacks: set[asyncio.Future[Any]] = set()
        self.native, events, connections = _native.start(encode_call(endpoint, addr, options))
        self.connection_wakeup = socket.socket(fileno=connections)
        self.connection_wakeup.setblocking(False)
        if addr is not None:
            self.connection_wakeup.close()
        _start_thread(self._dispatch_events, socket.socket(fileno=events))

    def connect(self) -> None:
        try:
            if error := self.ready.wait():
                raise error
        except BaseException:
            self._give_up()
            raise

    async def connect_async(self) -> None:
        try:
            if error := await self.ready.wait_async():
                raise error
        except BaseException:
            self._give_up()
            raise

    def is_inherited(self) -> bool:
        """Whether this is a forked child, which has none of the agent's threads."""
        return os.getpid() != self._pid

    def is_own_thread(self) -> bool:
        """Whether the caller is `on_event` on the dispatching thread, which cannot wait for its own events."""
        return threading.get_ident() == self._thread_id

    def _give_up(self) -> None:
        self.native.abort()
        self.connection_wakeup.close()

    def _dispatch_events(self, wakeup: socket.socket) -> None:
        self._thread_id = threading.get_ident()
        with wakeup:
            # Overrides `socket.setdefaulttimeout`.
            wakeup.setblocking(True)
            while not self.closed.is_reached() and wakeup.recv(WAKEUP_BYTES):
                while event := self.native.next_event():
                    self._dispatch(json.loads(event))
        self._finish(PikoError("closed", "the listener stopped unexpectedly"))

    def _dispatch(self, event: dict[str, Any]) -> None:
        match event["type"]:
            case "ready":
                self.grace_period = event["grace_period_ms"] / 1000
                self.ready.reach()
            case "closed":
                self._finish(PikoError(**event["error"]) if event["error"] else None)
            case "token":
                try:
                    # A slow provider must not delay other events.
                    _start_thread(self._provide_token, event["id"])
                except RuntimeError as error:  # the interpreter is exiting, or out of threads
                    self.native.reject_token(event["id"], str(error))
            case "connected":
                logger.info("%s: connected to node %s", self.endpoint, event["node_id"])
                self._report(Connected(event["node_id"]))
            case "failed":
                logger.warning("%s: failed to connect, retrying: %s", self.endpoint, event["reason"])
                self._report(Failed(event["reason"], event["attempts"], event["delay_ms"] / 1000))
            case "disconnected":
                logger.warning("%s: disconnected, reconnecting: %s", self.endpoint, event["reason"])
                self._report(Disconnected(event["reason"]))

    def _finish(self, error: PikoError | None) -> None:
        if self.closed.is_reached():
            return
        if error:
            error.__cause__ = self._provider_error
            if self.ready.is_reached():
                # The program may not be waiting for the listener.
                logger.error("%s: closed: %s", self.endpoint, error)
        self.ready.reach(error or PikoError("closed", "the listener was closed while connecting"))
        self.closed.reach(error)

    def _report(self, event: Event) -> None:
        if self._on_event is None:
            return
        if self._loop and not self._loop.is_closed():
            with contextlib.suppress(RuntimeError):  # closed since the check
                self._loop.call_soon_threadsafe(self._report_on_loop, self._on_event, event)
        else:
            try:
                if inspect.isawaitable(result := self._on_event(event)):
                    self._resolve(result)
            except BaseException:  # also `sys.exit`, which would end the dispatcher's thread
                logger.exception("%s: on_event failed", self.endpoint)

    def _report_on_loop(self, on_event: Callable[[Event], object], event: Event) -> None:
        if inspect.isawaitable(result := on_event(event)):
            task = asyncio.ensure_future(result)
            self._callbacks.add(task)
            task.add_done_callback(self._callbacks.discard)

    def _provide_token(self, request: int) -> None:
        assert self._token_provider is not None
        try:
            token = self._token_provider()
            if inspect.isawaitable(token):
                token = self._resolve(token)
            if not isinstance(token, str):
                raise TypeError(f"token_provider must return a str, not {type(token).__name__}")
            self.native.resolve_token(request, token)
            self._provider_error = None
        except BaseException as error:
            self._provider_error = error
            # Only the type is passed on, since the message may contain a secret.
            self.native.reject_token(request, f"raised {type(error).__name__}")

    def _resolve(self, result: Awaitable[T]) -> T:
        async def wait() -> T:
            return await result

        if self._loop and not self._loop.is_closed():
            return asyncio.run_coroutine_threadsafe(wait(), self._loop).result()
        return asyncio.run(wait())


def _start_thread(target: Callable[[Any], None], argument: object) -> None:
    """Start a thread that does not delay the interpreter's exit."""
    threading.Thread(target=target, args=(argument,), name="piko", daemon=True).start()
