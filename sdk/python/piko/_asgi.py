"""ASGI's types, and the keys that this package adds to a scope."""

from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
AsgiApp = Callable[[Message, Receive, Send], Awaitable[None]]

# The keys of the client's address and of the socket in a connection's `state`, which uvicorn copies into each scope.
CLIENT = "piko.client"
SOCKET = "piko.socket"
