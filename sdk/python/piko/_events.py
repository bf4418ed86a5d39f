"""The events that `on_event` receives."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Connected:
    """A tunnel to this node is open."""

    node_id: str


@dataclass(frozen=True)
class Failed:
    """A connection attempt failed, and is retried after `delay` seconds. `attempts` counts consecutive failures."""

    reason: str
    attempts: int
    delay: float


@dataclass(frozen=True)
class Disconnected:
    """The last tunnel has closed, and the listener is reconnecting."""

    reason: str


Event = Connected | Failed | Disconnected
