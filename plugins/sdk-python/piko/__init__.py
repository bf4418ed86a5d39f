"""The SDK for Piko plugins, contract piko:plugin@0.2.0.

Subclass `Plugin` in `plugin.py` and decorate it with `register`. Import every module at the top of a file: there is no
file system at run time. For time, sleep and random numbers, use the standard library.
"""

from . import cache, crypto, kv, log
from ._body import Chunk, Transform
from ._errors import Error
from ._framing import Event, events, lines
from ._http import Certificate, Request, Response, ResponseHead
from ._node import add_metric, endpoints, fetch, fetch_detached, file_size, read_file, secret, upstream_ids, upstreams
from ._plugin import (
    ALLOW,
    OBSERVE_BODY,
    READ_BODY,
    Admission,
    AllowAs,
    Authentication,
    Completion,
    Deny,
    Listener,
    Plugin,
    ResponseVerdict,
    Skip,
    Verdict,
    register,
)

__all__ = [
    "ALLOW",
    "OBSERVE_BODY",
    "READ_BODY",
    "Admission",
    "AllowAs",
    "Authentication",
    "Certificate",
    "Chunk",
    "Completion",
    "Deny",
    "Error",
    "Event",
    "Listener",
    "Plugin",
    "Request",
    "Response",
    "ResponseHead",
    "ResponseVerdict",
    "Skip",
    "Transform",
    "Verdict",
    "add_metric",
    "cache",
    "crypto",
    "endpoints",
    "events",
    "fetch",
    "fetch_detached",
    "file_size",
    "kv",
    "lines",
    "log",
    "read_file",
    "register",
    "secret",
    "upstream_ids",
    "upstreams",
]
