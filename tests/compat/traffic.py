"""Requests that fill the admin routes, metrics and access logs of a deployment."""

from functools import partial

from deployment import Deployment, Node, wait_for
from testkit.client import request

HEADERS = {
    "content-type": "text/plain",
    "user-agent": "compat",
    "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
}


def returns(node: Node, endpoint: str, status: int, code: str | None = None) -> bool:
    """Send a request to an endpoint, and return whether it gets this status and error code."""
    response = request(node.proxy, "POST", "/path?query=1", {**HEADERS, "x-piko-endpoint": endpoint}, b"body")
    return response.status == status and response.headers.get("x-piko-error") == code


def send(deployment: Deployment) -> None:
    """Exercise local and relayed requests, a plugin denial, errors and an ejection."""
    node, peer = deployment.node, deployment.peer
    for entry, endpoint, status, code in (
        (node, "web", 200, None),
        (peer, "web", 200, None),
        (node, "other", 200, None),
        (peer, "other", 200, None),
        (node, "private", 401, None),
        (node, "unknown", 502, "endpoint_unknown"),
        (node, "down", 502, "service_refused"),
        (peer, "failing", 502, "service_refused"),
    ):
        wait_for(f"status {status} from endpoint `{endpoint}`", partial(returns, entry, endpoint, status, code))

    def ejected() -> bool:
        returns(node, "flaky", 200)
        return bool(node.call("GET", "/status/upstream/health").json())

    wait_for("an ejection", ejected)
