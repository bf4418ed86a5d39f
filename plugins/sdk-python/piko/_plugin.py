"""The hooks that a plugin implements, and their results."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final, Literal, TypeVar

from wit_world.exports import complete_hook

from ._http import Request, Response, ResponseHead
from ._values import Action

READ_BODY: Final = Action.READ_BODY
OBSERVE_BODY: Final = Action.OBSERVE_BODY
ALLOW: Final = Action.ALLOW


@dataclass(frozen=True)
class Deny:
    """Refuses a listener or connection, with a reason that the agent or client is shown."""

    reason: str


@dataclass(frozen=True)
class AllowAs:
    """Admits a request as the user that the claim `sub` names. `email` and `groups` reach the service too."""

    claims: Mapping[str, object]


@dataclass(frozen=True)
class Skip:
    """Reports that a request has no credential for this method."""

    challenge: str | None = None
    """A challenge for `WWW-Authenticate`."""


Authentication = AllowAs | Skip | Response
"""A response denies the request, unless another method allows it. Its status must be 300 or more."""
Verdict = Response | Literal[Action.READ_BODY] | None
"""None continues, a response stops, and READ_BODY calls the body hook."""
ResponseVerdict = Verdict | Literal[Action.OBSERVE_BODY]
Admission = Deny | Literal[Action.ALLOW]
Completion = complete_hook.Completion


@dataclass(frozen=True)
class Listener:
    """An agent's request to serve an endpoint."""

    endpoint: str
    protocol: str
    tenant: str | None
    agent_id: str
    agent_ip: str
    claims: dict[str, Any] | None
    hosts: list[str]
    """Custom domains that the agent requests."""
    port: int | None
    """The public port that the agent requests; 0 for any."""


class Plugin:
    """The node calls only the hooks that a subclass overrides. An exception fails the call."""

    authenticate_replaces_request: ClassVar[bool] = False
    """Set this in a class whose `on_request` makes the same check as its `on_authenticate`.

    `on_request` then runs only at endpoints where `any_of` does not name the plugin.
    """

    def __init__(self, config: str) -> None:
        """Runs once in every new instance. `config` is text unchanged, a YAML mapping as JSON, or empty.

        Read secrets, the clock and random numbers here or later: top-level code runs at build time.
        """

    def on_authenticate(self, request: Request) -> Authentication:
        """Runs as a method of `access.any_of`, at each endpoint whose entry names the plugin.

        It may edit only headers, state and log fields, and its edits of headers apply only if it allows the request.
        """
        return Skip()

    def on_request(self, request: Request) -> Verdict:
        """Runs before an upstream is chosen."""
        return None

    def on_request_body(self, request: Request, body: bytes) -> Verdict:
        """Runs after `on_request` returned READ_BODY, or for every request without `on_request`."""
        return None

    def on_response(self, request: Request, response: ResponseHead) -> ResponseVerdict:
        """Runs with the head of each service response."""
        return None

    def on_response_body(self, request: Request, response: ResponseHead, body: bytes) -> ResponseVerdict:
        """Runs after `on_response` returned READ_BODY, or for every response without `on_response`."""
        return None

    def on_response_chunk(self, request: Request, chunk: bytes, end: bool) -> None:
        """Receives a copy of the streaming body after `on_response` returned OBSERVE_BODY, or without `on_response`."""

    def on_local_response(self, request: Request, response: ResponseHead, body: bytes) -> None:
        """Edits a response that the node, a policy or another plugin generated. Only a 502 or 504 can become a 2xx.

        It also runs for a request that was rejected before this plugin saw it.
        """

    def on_complete(self, request: Request, completion: Completion) -> None:
        """Runs once for every request that the plugin saw, however it ended."""

    def on_listen(self, listener: Listener) -> Admission:
        """Admits an agent's listener."""
        return ALLOW

    def on_connect(self, connection: Request) -> Admission:
        """Admits a TCP connection, in place of `on_request`."""
        return ALLOW

    def on_tick(self) -> None:
        """Runs after the plugin loads and then every `tick`, once per node."""

    def on_unload(self) -> None:
        """Runs once per node, for up to 3 s, when a reload replaces or removes this version and at shutdown."""


PluginType = TypeVar("PluginType", bound=type[Plugin])
registered: list[type[Plugin]] = []


def register(plugin: PluginType) -> PluginType:
    """Mark the class that the node instantiates."""
    registered.append(plugin)
    return plugin
