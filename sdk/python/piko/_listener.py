"""What all listeners have in common, and `forward`."""

import asyncio
import json
from typing import Any, Self, Unpack

from ._agent import Agent
from ._error import PikoError
from ._options import Options


class AsyncListener:
    """A registered endpoint, for use with asyncio."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent

    @property
    def endpoint(self) -> str:
        return self._agent.endpoint

    @property
    def url(self) -> str | None:
        """The public URL, if the node knows it (`proxy.public_url`)."""
        url: str | None = self._public()["url"]
        return url

    @property
    def address(self) -> str | None:
        """The public port of a TCP listener as `HOST:PORT`. The host is empty if the node does not know its name."""
        address: str | None = self._public()["address"]
        return address

    @property
    def hosts(self) -> list[str]:
        """The host names that the node granted."""
        return list(self._public()["hosts"])

    def set_token(self, token: str) -> None:
        """Replace the token, token file or provider, and renew the open tunnels."""
        self._agent.native.set_token(token)

    async def aclose(self) -> None:
        """Unregister the endpoint, and wait up to `grace_period` for requests in flight."""
        if self._agent.is_inherited():
            return
        self._agent.native.close()
        await self._agent.closed.wait_async()

    async def wait_closed(self) -> None:
        """Wait until the listener is closed. Raise `PikoError` if an error closed it."""
        if error := await self._agent.closed.wait_async():
            raise error

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    def __repr__(self) -> str:
        return f"<piko.{type(self).__name__} endpoint={self.endpoint!r} url={self.url!r}>"

    def _public(self) -> Any:
        return json.loads(self._agent.native.public())


class Listener(AsyncListener):
    """An endpoint that is forwarded to a local service, until it is closed or the process exits."""

    def close(self) -> None:
        """Unregister the endpoint, and wait up to `grace_period` for requests in flight."""
        if self._agent.is_inherited():
            return
        self._agent.native.close()
        if not self._agent.is_own_thread():
            self._agent.closed.wait()

    def wait(self, timeout: float | None = None) -> None:
        """Block until the listener is closed. Raise `PikoError` if an error closed it, or `TimeoutError`."""
        if error := self._agent.closed.wait(timeout):
            raise error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


def forward(endpoint: str, addr: int | str, **options: Unpack[Options]) -> Listener:
    """Forward an endpoint to `addr`: a port, `host:port`, a URL or `unix:PATH`. Return once a node has confirmed it."""
    agent = Agent(endpoint, _required(addr), options, loop=None)
    agent.connect()
    return Listener(agent)


async def forward_async(endpoint: str, addr: int | str, **options: Unpack[Options]) -> Listener:
    """Like `forward`, without blocking the event loop."""
    agent = Agent(endpoint, _required(addr), options, loop=asyncio.get_running_loop())
    await agent.connect_async()
    return Listener(agent)


def _required(addr: object) -> str:
    if not isinstance(addr, int | str):
        raise PikoError("invalid_config", "addr: must be a port number or a string, such as 8000 or 'localhost:8000'")
    return str(addr)
