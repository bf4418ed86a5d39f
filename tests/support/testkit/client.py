"""A minimal HTTP client."""

import http.client
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from .program import TIMEOUT


@dataclass(frozen=True)
class Response:
    """A complete HTTP response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self) -> Any:
        """Parse the body."""
        return json.loads(self.body)


def request(
    addr: str, method: str, target: str, headers: Mapping[str, str] | None = None, body: bytes | None = None
) -> Response:
    """Send one request on a new connection."""
    connection = http.client.HTTPConnection(addr, timeout=TIMEOUT)
    try:
        connection.request(method, target, body, dict(headers or {}))
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())
    finally:
        connection.close()
