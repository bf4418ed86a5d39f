"""Backends, secrets, files, metrics and the router."""

from wit_world.imports import fetch as host_fetch
from wit_world.imports import files, metrics, router, secrets

from ._errors import attempt
from ._http import Response
from ._values import Data, Headers, decode_headers, encode, encode_headers, string


def fetch(
    backend: str,
    path: str = "",
    *,
    method: str = "GET",
    headers: Headers = (),
    body: Data = b"",
    coalesce: bool = False,
) -> Response:
    """Send a request to one of the plugin's `backends` and wait for the response. Raises `Error` without one.

    `path` is appended to the backend's URL. `coalesce` shares one response among identical concurrent requests.
    """
    request = host_fetch.FetchRequest(string(method), string(path), encode_headers(headers), encode(body), coalesce)
    response = attempt(f"fetch {backend}", host_fetch.send, string(backend), request)
    return Response(response.status, response.body, decode_headers(response.headers))


def fetch_detached(
    backend: str, path: str = "", *, method: str = "GET", headers: Headers = (), body: Data = b""
) -> None:
    """Send a request in the background and discard the response."""
    request = host_fetch.FetchRequest(string(method), string(path), encode_headers(headers), encode(body), False)
    attempt(f"fetch {backend}", host_fetch.send_detached, string(backend), request)


def secret(name: str) -> bytes | None:
    """Return one of the plugin's `secrets`."""
    return secrets.get(string(name))


def file_size(name: str) -> int:
    """Return the size of one of the plugin's `files`."""
    size = files.size(string(name))
    if size is None:
        raise FileNotFoundError(f"the plugin's files have no {name!r}")
    return size


def read_file(name: str, offset: int = 0, length: int | None = None) -> bytes:
    """Read one of the plugin's `files`, or a range of it."""
    size = file_size(name)
    end = size if length is None else min(size, offset + length)
    chunks = []
    while offset < end and (chunk := files.read(name, offset, end - offset)):
        chunks.append(chunk)
        offset += len(chunk)
    return b"".join(chunks)


def add_metric(name: str, delta: int = 1) -> None:
    """Add to `piko_plugin_counted_total{plugin, name}`."""
    metrics.counter_add(string(name), delta)


def endpoints(prefix: str = "", limit: int = 1000) -> list[str]:
    """Return sorted endpoints that start with `prefix` and have an upstream."""
    return router.endpoints(string(prefix), limit)


def upstreams(endpoint: str) -> int:
    """Return the number of upstreams of an endpoint."""
    return router.upstreams(string(endpoint))


def upstream_ids(endpoint: str) -> list[str]:
    """Return the sorted IDs of up to 1000 agents in the cluster that would take a new request for an endpoint."""
    return router.upstream_ids(string(endpoint))
