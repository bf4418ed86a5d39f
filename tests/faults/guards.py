"""The policies, plugins and public ports of every node, and the headers that pass them and verify that they ran."""

import collections
import itertools
import json

import lab

KEY = "0123456789abcdef0123456789abcdef"
API_KEY = "key-of-acme"
BACKEND, ECHO, TCP_PORT, UDP_PORT = (lab.BASE + offset for offset in (100, 101, 102, 103))
DENIED_ADDRESS = "127.0.0.99"
#: Every HTTP endpoint of the cases, except that of `token_skew`, which tests `proxy.auth` alone.
PATTERNS = ["e*", "s*", "far", "guest-*", "nobody"]
#: Stripped by a route.
PREFIX = "/routed"

#: Skipped policies and plugins, and corrupted data, in the current case. Any entry fails it.
violations = collections.Counter()
serials = itertools.count()


def token(role):
    return lab.token(KEY, {"sub": "alice", "role": role, "exp": 2**32})


TOKEN = token("staff")


def configure(backend_host="127.0.0.1", max_body="1GiB"):
    """Writes the nodes' configuration file."""
    policy = {
        "access": {
            "allow_ips": ["127.0.0.0/8", "10.9.0.0/24"],
            "deny_ips": [DENIED_ADDRESS],
            "any_of": [{"token": {"claims": {"role": ["staff"]}}}],
        },
        "rate_limit": {"requests": 1_000_000},
        "max_body": max_body,
        "routes": [{"path": "/blocked", "respond": {"status": 410}}, {"path": PREFIX, "strip_prefix": True}],
        "headers": {
            "request": {"set": {"x-set": "node"}, "remove": ["x-remove"]},
            "response": {"add": {"x-added": "node"}},
        },
    }
    port_access = {"deny_ips": [DENIED_ADDRESS]}
    endpoints = {
        **dict.fromkeys(PATTERNS, policy),
        "limited": {
            "rate_limit": {"requests": 1, "per": "1d"},
            "routes": [{"path": "/", "public": True, "respond": {"status": 200}}],
        },
        "port-tcp": {"port": TCP_PORT, "access": port_access},
        "port-udp": {"port": UDP_PORT, "udp": True, "access": port_access},
    }
    plugins = [
        {"name": "keys", "path": "builtin:api-key", "config": {"keys": [{"key": API_KEY, "tenant": "acme"}]}},
        {
            "name": "introspect",
            "path": "builtin:introspect",
            "backends": {"idp": {"url": f"http://{backend_host}:{BACKEND}/"}},
            "config": {"cache_ttl": "0s"},
        },
    ]
    proxy = {
        "auth": {"hmac_secret_key": KEY, "allow_all_endpoints": True},
        "endpoints": endpoints,
        # Flows that linger would look like a descriptor leak in a short soak.
        "ports": {"udp_idle_timeout": "3s"},
    }
    config = {"proxy": proxy, "plugins": [{**plugin, "endpoints": PATTERNS} for plugin in plugins]}
    # Replaced atomically, since a node may be reloading it.
    staged = lab.CONFIG.with_suffix(".new")
    staged.touch(0o600)
    staged.write_text(json.dumps(config, indent=1))
    staged.replace(lab.CONFIG)


def credentials(prefix=""):
    """Headers that pass every guard. The service responds 418 unless it receives what `x-expect` lists."""
    # A token per request prevents coalescing, and exposes a backend response that reaches the wrong call.
    subject = f"user-{next(serials)}"
    expected = {
        "x-piko-auth-user": "alice",
        "x-forwarded-prefix": prefix,
        "x-set": "node",
        "x-remove": "",
        "x-api-key": "",
        "x-tenant": "acme",
        "x-auth-subject": subject,
    }
    return {
        "x-piko-authorization": f"Bearer {TOKEN}",
        "x-api-key": API_KEY,
        "authorization": f"Bearer {subject}",
        "x-set": "client",
        "x-remove": "client",
        "x-expect": json.dumps(expected),
    }


def header_lines():
    """`credentials` for a request that is written by hand."""
    return "".join(f"{name}: {value}\r\n" for name, value in credentials().items())


def check_response(status, fields):
    """Records a violation if the service missed a request edit, or the response lacks its edit."""
    if status == 418:
        violations[f"wrong request headers {fields.get('x-unexpected')}"] += 1
    elif status == 200 and fields.get("x-added") != "node":
        violations["wrong response header x-added"] += 1
