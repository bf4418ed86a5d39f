"""Serve a Python program through a Piko cluster, with no inbound port.

- `forward` sends an endpoint's traffic to a local port.
- `serve` and `start_server` run an ASGI or WSGI application on an endpoint.
- `listen` accepts an endpoint's connections as asyncio streams.
"""

from ._error import PikoError
from ._events import Connected, Disconnected, Event, Failed
from ._listener import Listener, forward, forward_async
from ._native import __version__
from ._options import Options
from ._server import Server, serve, start_server
from ._streams import StreamListener, listen

__all__ = [
    "Connected",
    "Disconnected",
    "Event",
    "Failed",
    "Listener",
    "Options",
    "PikoError",
    "Server",
    "StreamListener",
    "__version__",
    "forward",
    "forward_async",
    "listen",
    "serve",
    "start_server",
]
