"""Checks of the SDKs' probes for `on-authenticate`, the `token` grant and the choice of an agent."""

import json
import time

from harness import equal
from testkit import wait_for

TOKEN_KEY = "t" * 32
# Two variants of a node's `proxy` section.
GUARDED = {"endpoints": {"guarded": {"access": {"any_of": [{"plugin": {"name": "hello"}}]}}}}
WITH_TOKENS = {
    "auth": {"hmac_secret_key": TOKEN_KEY},
    "endpoints": {"app": {"routes": [{"path": "/", "public": True}]}},
}


def check_authenticate(node):
    def send(way):
        # `on-request` would respond to this path, so reaching the service shows that it has been replaced.
        return node.send("/time", {"x-piko-endpoint": "guarded", "x-way": way})

    node.listen("http", "guarded")
    wait_for("the guarded endpoint", lambda: send("allow")[0] == 200)
    user = {"x-piko-auth-method": "plugin", "x-piko-auth-user": "ada", "x-piko-auth-groups": "staff,ops"}
    equal(json.loads(send("allow")[1]), ["GET", "/time", {"x-a": "authenticated", **user}, ""])
    status, _, headers = send("challenge")
    equal((status, headers.get_all("www-authenticate")), (401, ["Probe"]))
    status, _, headers = send("skip")
    # A 401 needs a challenge, so the node supplies its own.
    equal((status, headers.get_all("www-authenticate")), (401, ["Bearer"]))
    status, body, headers = send("deny")
    equal((status, body, headers["x-reason"]), (402, "denied", "probe"))
    equal(send("invalid")[0], 503)


def check_upstreams(node):
    def ids(endpoint):
        return node.json("/upstream-ids", {"x-piko-endpoint": endpoint})

    def send(upstream, way):
        status, _, headers = node.send("/upstream", {"x-piko-endpoint": "pool", "x-upstream": upstream, "x-way": way})
        return status, headers["x-upstream"]

    equal(ids("pool"), [])
    node.listen("http", "pool")
    node.listen("http", "pool")
    wait_for("two agents", lambda: len(ids("pool")) == 2)
    pool = ids("pool")
    for upstream in pool:
        for way in ("strict", "strict", "prefer", "prefer"):
            equal(send(upstream, way), (200, upstream))
    [foreign] = ids("app")
    assert send(foreign, "prefer") in [(200, upstream) for upstream in pool]
    equal(send(foreign, "strict"), (502, None))
    for invalid in ("not an ID", b"\xff"):
        equal(send(invalid, "strict"), (400, None))


def check_token(node):
    import jwt

    token = jwt.encode({"sub": "ada", "exp": int(time.time()) + 3600, "piko": {"endpoints": ["api"]}}, TOKEN_KEY)
    equal(node.json("/token", {"x-piko-endpoint": "api", "authorization": f"Bearer {token}"}), token)
    equal(node.json("/token"), "")
