"""HTTP routes of the node's admin port and the agent's ports, with status codes and JSON fields."""

from collections.abc import Iterator
from typing import Any

from deployment import Deployment, wait_for
from testkit.client import Response, request

# Endpoint IDs and error codes of the deployment, which some responses use as object keys.
DATA_KEYS = {
    *("*.preview", "database", "down", "failing", "flaky", "other", "private", "unknown", "web"),
    *("endpoint_unknown", "service_refused"),
}
# Fields whose string values are enumerations that programs match on.
ENUM_FIELDS = (".at", ".code", ".hooks[]", ".kind", ".on_error", ".phase", ".protocol", ".reason", ".state", ".status")
JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "string"}

NODE_ROUTES = (
    "/health",
    "/ready",
    "/metrics",
    "/ui",
    "/status/claims",
    "/status/cluster/endpoints",
    "/status/cluster/nodes",
    "/status/cluster/nodes/local",
    "/status/cluster/nodes/{peer}",
    "/status/endpoint?name=web",
    "/status/events",
    "/status/explain",
    "/status/explain?endpoint=branch.preview",
    "/status/explain?endpoint=database&protocol=tcp",
    "/status/explain?endpoint=flaky",
    "/status/explain?endpoint=other",
    "/status/explain?endpoint=private",
    "/status/explain?host=web.example.com",
    "/status/figures",
    "/status/gossip/nodes",
    "/status/gossip/nodes/{peer}",
    "/status/node",
    "/status/node?forward={peer}",
    "/status/overview",
    "/status/plugins",
    "/status/proxy/endpoints",
    "/status/revocations",
    "/status/upstream/agents",
    "/status/upstream/endpoints",
    "/status/upstream/health",
    "/status/upstream/tunnels",
    "/status/upstream/tunnels/{tunnel}/requests",
)
AGENT_ROUTES = ("/health", "/ready", "/metrics")
INSPECTOR_ROUTES = (
    "/",
    "/api/endpoints",
    "/api/har",
    "/api/news?after=0",
    "/api/requests",
    "/api/requests/{failed}",
    "/api/requests/{id}",
    "/api/requests/{id}/curl",
    "/api/requests/{id}/diff/{failed}",
    "/api/requests/{id}/request",
    "/api/requests/{id}/response",
    "/api/token",
)


def _fields(value: Any, path: str) -> Iterator[str]:
    if isinstance(value, dict):
        for key, child in value.items():
            child_path = f"{path}.{'*' if key in DATA_KEYS else key}"
            yield child_path
            yield from _fields(child, child_path)
    elif isinstance(value, list):
        for child in value:
            yield from _fields(child, f"{path}[]")
    elif value is not None:
        yield f"{path}: {JSON_TYPES[type(value)]}"
        if isinstance(value, str) and path.endswith(ENUM_FIELDS):
            yield f"{path} = {value}"


def _describe(route: str, response: Response) -> set[str]:
    media_type = response.headers.get("content-type", "").partition(";")[0]
    items = {f"{route} -> {response.status} {media_type}".rstrip()}
    if media_type == "application/json":
        items.update(f"{route} {field}" for field in _fields(response.json(), ""))
    return items


def _parameters(deployment: Deployment) -> dict[str, Any]:
    captured = request(deployment.agent.inspector, "GET", "/api/requests").json()["requests"]
    by_endpoint = {exchange["endpoint"]: exchange["id"] for exchange in captured}
    tunnel = deployment.node.call("GET", "/status/upstream/tunnels").json()[0]["id"]
    return {"peer": deployment.peer.id, "tunnel": tunnel, "id": by_endpoint["web"], "failed": by_endpoint["down"]}


def collect_queries(deployment: Deployment) -> set[str]:
    """Return the surface of the routes that change nothing."""
    node, agent = deployment.node, deployment.agent
    parameters = _parameters(deployment)
    items = _describe("node GET /status/node (no token)", request(node.admin, "GET", "/status/node"))
    for endpoint in ("unknown", "down"):
        response = request(node.proxy, "GET", "/", {"x-piko-endpoint": endpoint})
        items |= _describe(f"proxy GET / (endpoint {endpoint})", response)
    for route in NODE_ROUTES:
        items |= _describe(f"node GET {route}", node.call("GET", route.format(**parameters)))
    for route in AGENT_ROUTES:
        items |= _describe(f"agent GET {route}", request(agent.admin, "GET", route))
    for route in INSPECTOR_ROUTES:
        items |= _describe(f"inspector GET {route}", request(agent.inspector, "GET", route.format(**parameters)))
    return items


def collect_actions(deployment: Deployment) -> set[str]:
    """Return the surface of the routes that change state. They disconnect the agent."""
    node, inspector = deployment.node, deployment.agent.inspector
    parameters = _parameters(deployment)
    token = {"x-piko-inspect-token": request(inspector, "GET", "/api/token").json()["token"]}
    items: set[str] = set()
    for method, route in (("POST", "/api/requests/{id}/replay"), ("DELETE", "/api/requests")):
        response = request(inspector, method, route.format(**parameters), token)
        items |= _describe(f"inspector {method} {route}", response)
    for route in ("/reload", "/tunnels/kick?id={tunnel}"):
        items |= _describe(f"node POST {route}", node.call("POST", route.format(**parameters)))

    def drain() -> Response | None:
        # The node answers 409 if its peer is slow to confirm that it is ready.
        response = node.call("POST", "/drain")
        return None if response.status == 409 else response

    items |= _describe("node POST /drain", wait_for("the node to drain", drain))
    return items | _describe("node DELETE /drain", node.call("DELETE", "/drain"))
