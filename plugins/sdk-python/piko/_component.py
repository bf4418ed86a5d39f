"""The contract's exports. componentize-py finds each class by its interface's name."""

import functools
import json
import random
import sys
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

from componentize_py_types import Err
from wit_world import exports
from wit_world.exports import lifecycle, listen_hook
from wit_world.imports import http, types

from ._body import Chunk, run_transform
from ._errors import describe
from ._http import Request, Response, ResponseHead, parse_claims
from ._loader import load_plugin
from ._plugin import ALLOW, OBSERVE_BODY, READ_BODY, AllowAs, Completion, Deny, Listener, Plugin, Skip
from ._values import encode, encode_headers, string

# Only the world `full-plugin` has this module.
if hasattr(exports, "AuthenticateHook"):
    from wit_world.exports import authenticate_hook

P = ParamSpec("P")
T = TypeVar("T")

_plugin_type = load_plugin()
_plugin: Plugin


def _overrides(method: str) -> bool:
    return getattr(_plugin_type, method) is not getattr(Plugin, method)


_MORE_HOOKS = ("on-authenticate", "on-local-response", "on-unload")
_more_hooks = [name for name in _MORE_HOOKS if _overrides(name.replace("-", "_"))]
if _plugin_type.authenticate_replaces_request:
    if not _overrides("on_authenticate"):
        raise RuntimeError("authenticate_replaces_request needs on_authenticate")
    _more_hooks.append("authenticate-replaces-request")
if _more_hooks and not hasattr(exports, "MoreHooks"):
    raise RuntimeError(f"{_more_hooks[0]} needs the world full-plugin: pass `-w full-plugin` in the Makefile")


def _guard(hook: Callable[P, T]) -> Callable[P, T]:
    """Turn an exception into the call's error. The bindings trap on anything but `Err`."""

    @functools.wraps(hook)
    def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return hook(*args, **kwargs)
        except BaseException as error:
            message = describe(error)
        finally:
            sys.stdout.flush()
        raise Err(message)

    return guarded


def _response(value: object) -> types.Response:
    if not isinstance(value, Response):
        raise TypeError(f"invalid verdict of type {type(value).__name__}: return None or a piko.Response")
    return types.Response(value.status, encode_headers(value.headers), encode(value.body))


def _verdict(value: object) -> types.Verdict:
    if value is None:
        return types.Verdict_Next()
    if value is READ_BODY:
        return types.Verdict_ReadBody()
    return types.Verdict_Respond(_response(value))


def _response_verdict(value: object) -> types.ResponseVerdict:
    if value is None:
        return types.ResponseVerdict_Next()
    if value is READ_BODY:
        return types.ResponseVerdict_ReadBody()
    if value is OBSERVE_BODY:
        return types.ResponseVerdict_ObserveBody()
    return types.ResponseVerdict_Respond(_response(value))


def _authentication(value: object) -> "authenticate_hook.Authentication":
    if isinstance(value, AllowAs):
        return authenticate_hook.Authentication_Allow(json.dumps(dict(value.claims), allow_nan=False))
    if isinstance(value, Skip):
        return authenticate_hook.Authentication_Skip(None if value.challenge is None else string(value.challenge))
    if isinstance(value, Response):
        return authenticate_hook.Authentication_Deny(_response(value))
    raise TypeError("invalid authentication: return piko.AllowAs(claims), piko.Skip() or a piko.Response")


def _admission(value: object) -> types.Admission:
    if value is ALLOW:
        return types.Admission_Allow()
    if not isinstance(value, Deny):
        raise TypeError("invalid admission: return piko.ALLOW or piko.Deny(reason)")
    return types.Admission_Deny(string(value.reason))


class Lifecycle(exports.Lifecycle):
    def hooks(self) -> lifecycle.HookSet:
        hooks = lifecycle.HookSet(0)
        for name, hook in lifecycle.HookSet.__members__.items():
            if _overrides(name.lower()):
                hooks |= hook
        return hooks

    @_guard
    def init(self, config: str) -> None:
        global _plugin
        # Every instance starts from the same memory snapshot, which includes the generator's state.
        random.seed()
        _plugin = _plugin_type(config)


class RequestHook(exports.RequestHook):
    @_guard
    def on_request(self, req: http.Request) -> types.Verdict:
        return _verdict(_plugin.on_request(Request(req)))


class RequestBodyHook(exports.RequestBodyHook):
    @_guard
    def on_request_body(self, req: http.Request, body: bytes) -> types.Verdict:
        return _verdict(_plugin.on_request_body(Request(req), body))


class ResponseHook(exports.ResponseHook):
    @_guard
    def on_response(self, req: http.Request, resp: http.ResponseHead) -> types.ResponseVerdict:
        return _response_verdict(_plugin.on_response(Request(req), ResponseHead(resp)))


class ResponseBodyHook(exports.ResponseBodyHook):
    @_guard
    def on_response_body(self, req: http.Request, resp: http.ResponseHead, body: bytes) -> types.ResponseVerdict:
        return _response_verdict(_plugin.on_response_body(Request(req), ResponseHead(resp), body))


class ResponseChunkHook(exports.ResponseChunkHook):
    @_guard
    def on_response_chunk(self, req: http.Request, chunk: bytes, end: bool) -> None:
        _plugin.on_response_chunk(Request(req), chunk, end)


class CompleteHook(exports.CompleteHook):
    @_guard
    def on_complete(self, req: http.Request, completion: Completion) -> None:
        _plugin.on_complete(Request(req), completion)


class ListenHook(exports.ListenHook):
    @_guard
    def on_listen(self, listener: listen_hook.Listener) -> types.Admission:
        fields: dict[str, Any] = dict(vars(listener))
        fields.update(protocol=listener.protocol.name.lower(), claims=parse_claims(listener.claims))
        return _admission(_plugin.on_listen(Listener(**fields)))


class ConnectHook(exports.ConnectHook):
    @_guard
    def on_connect(self, conn: http.Request) -> types.Admission:
        return _admission(_plugin.on_connect(Request(conn)))


class TickHook(exports.TickHook):
    @_guard
    def on_tick(self) -> None:
        _plugin.on_tick()


# These have no base class, so that a project whose Makefile names the world `plugin` builds too.
class MoreHooks:
    def more_hooks(self) -> list[str]:
        return _more_hooks


class AuthenticateHook:
    @_guard
    def on_authenticate(self, req: http.Request) -> "authenticate_hook.Authentication":
        return _authentication(_plugin.on_authenticate(Request(req)))


class TransformHook:
    @_guard
    def on_transform(self, req: http.Request, chunk: bytes, end: bool) -> bytes:
        return run_transform(Request(req), Chunk(chunk, end))


class LocalResponseHook:
    @_guard
    def on_local_response(self, req: http.Request, resp: http.ResponseHead, body: bytes) -> None:
        _plugin.on_local_response(Request(req), ResponseHead(resp), body)


class UnloadHook:
    @_guard
    def on_unload(self) -> None:
        _plugin.on_unload()
