"""The configuration files and plugins that each release shipped, stored under `releases/`."""

import hashlib
import hmac
import json
from collections.abc import Iterator
from typing import Any

from settings import KINDS, flag, flatten, is_scalar
from snapshot import HERE
from testkit.program import Program

RELEASES = HERE / "releases"
EXIT_USAGE = 2
EXIT_CONFIG = 78
# Files that are rejected for security, and the setting that the message must name.
REJECTED = {"f304093/config/demo.yaml": "cluster.secret"}
# Sections that are unset by default, and never had a flag.
FILE_ONLY = ("discovery.docker", "discovery.kubernetes")
POD = {"POD_NAME": "piko-0", "POD_NAMESPACE": "default", "POD_IP": "10.0.0.1"}

LINK_SECRET = "0123456789abcdef"
LINK = "/file?expires=99999999999"
SIGNED_LINK = f"{LINK}&signature={hmac.new(LINK_SECRET.encode(), LINK.encode(), 'sha256').hexdigest()}"
HOOK_SIGNATURE = f"sha256={hmac.new(LINK_SECRET.encode(), b'{}', 'sha256').hexdigest()}"

# Input for `piko plugin test`. A case without `status` expects the request to continue.
PLUGIN_CASES: dict[str, dict[str, Any]] = {
    # No built-in plugin retries, so 0.6.0 also stores this plugin of its tests.
    "actor": {
        "config": "router",
        "cases": [
            {
                "request": "POST /",
                "endpoint": "web",
                "headers": {"x-router": "allow | set-endpoint standby", "x-router-retry": "with-body"},
                "body": "order",
                "responses": [
                    {"request": {"endpoint": "web"}, "status": 503},
                    {"request": {"endpoint": "standby", "body": "order"}, "status": 200},
                ],
            },
        ],
    },
    "admission": {
        "backends": {"policy": {"body": {"allow": False, "reason": "taken"}}},
        "cases": [{"listen": {"endpoint": "shop"}, "expect": {"allow": False, "reason": "taken"}}],
    },
    "api-key": {
        "config": {"keys": [{"key": "secret", "tenant": "acme"}]},
        "cases": [
            {"request": "GET /", "endpoint": "web", "expect": {"status": 401}},
            {
                "request": "GET /",
                "endpoint": "web",
                "headers": {"x-api-key": "secret"},
                "expect": {"headers": {"x-tenant": "acme", "x-api-key": None}},
            },
        ],
    },
    "body-router": {
        "config": {"field": "model", "routes": {"llama-*": "gpu"}, "strict": True},
        "cases": [
            {"request": "POST /", "body": '{"model": "llama-3"}', "expect": {"endpoint": "gpu"}},
            {"request": "POST /", "body": '{"model": "other"}', "expect": {"status": 404}},
        ],
    },
    "canary": {
        "config": {"endpoint": "web", "to": [{"endpoint": "web-v2", "weight": 1}]},
        "cases": [
            {"request": "GET /", "endpoint": "web", "expect": {"endpoint": "web-v2"}},
            {"request": "GET /", "endpoint": "api", "expect": {"endpoint": "api"}},
        ],
    },
    "introspect": {
        "backends": {"idp": {"body": {"active": True, "sub": "ada"}}},
        "cases": [
            {"request": "GET /", "expect": {"status": 401}},
            {
                "request": "GET /",
                "headers": {"authorization": "Bearer token"},
                "expect": {"headers": {"x-auth-subject": "ada"}},
            },
        ],
    },
    "lookup": {
        "backends": {"api": {"body": {"endpoint": "acme-eu"}}},
        "cases": [{"request": "GET /", "headers": {"host": "acme.example.com"}, "expect": {"endpoint": "acme-eu"}}],
    },
    "maintenance": {
        "config": "Back at noon.",
        "cases": [{"request": "GET /", "expect": {"status": 503, "body": "Back at noon."}}],
    },
    "path-router": {
        "config": {"routes": [{"path": "/api", "endpoint": "api", "only_if_live": True}], "strict": True},
        "live": ["api"],
        "cases": [
            {"request": "GET /api/users", "expect": {"endpoint": "api"}},
            {"request": "GET /apix", "expect": {"status": 404}},
        ],
    },
    "rate-limit": {
        "config": {"rate": 1, "burst": 1, "by": "endpoint"},
        "cases": [
            {"request": "GET /", "endpoint": "web", "expect": {"endpoint": "web"}},
            {"request": "GET /", "endpoint": "web", "expect": {"status": 429}},
            {"request": "GET /", "endpoint": "api", "expect": {"endpoint": "api"}},
        ],
    },
    "signed-url": {
        "config": {"secrets": [LINK_SECRET]},
        "cases": [
            {"request": f"GET {SIGNED_LINK}", "endpoint": "web", "expect": {"endpoint": "web"}},
            {"request": f"GET {LINK}", "endpoint": "web", "expect": {"status": 403}},
        ],
    },
    "webhook-signature": {
        "config": {"provider": "github"},
        "secrets": {"signing_key": LINK_SECRET},
        "cases": [
            {"request": "POST /", "endpoint": "web", "body": "{}", "headers": {"x-hub-signature-256": HOOK_SIGNATURE}},
            {"request": "POST /", "endpoint": "web", "body": "{}", "expect": {"status": 401}},
        ],
    },
}


def _first_line(text: str) -> str:
    return text.partition("\n")[0]


def check_digests() -> Iterator[str]:
    """Yield a message for each file of a release that was edited, added or deleted."""
    for release in sorted(RELEASES.iterdir()):
        sums = release / "SHA256SUMS"
        files = (path for path in release.glob("*/**/*") if path.is_file())
        found = {f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.relative_to(release)}" for path in files}
        for name in sorted({line.split()[1] for line in found ^ set(sums.read_text(encoding="utf-8").splitlines())}):
            yield f"{release.name}/{name} differs from the release; restore it"


def check_configuration(piko: Program) -> Iterator[str]:
    """Yield a message for each released configuration file that is not handled as expected."""
    for path in sorted(RELEASES.glob("*/config/*.yaml")):
        name = path.relative_to(RELEASES).as_posix()
        result = piko.run("config", "check", "--expand-env", str(path), env=POD)
        if name in REJECTED:
            if result.returncode != EXIT_CONFIG or REJECTED[name] not in result.stderr:
                yield f"{name} must be rejected with a message naming `{REJECTED[name]}`: {result.stderr}"
        elif result.returncode != 0:
            yield f"{name} is rejected: {result.stderr}"


def check_flags(piko: Program) -> Iterator[str]:
    """Yield a message for each release whose default settings are not accepted as flags."""
    for release in sorted(RELEASES.iterdir()):
        for kind in KINDS:
            defaults = flatten((release / f"config/{kind}.yaml").read_text(encoding="utf-8"))
            command = ["config", "print", "--effective", kind, "--"]
            scalars = [f"{flag(key)}={value}" for key, value in defaults.items() if is_scalar(value)]
            result = piko.run(*command, *scalars)
            if result.returncode != 0:
                yield f"{release.name}: the {kind} defaults are rejected as flags: {_first_line(result.stderr)}"
            # No flag value stands for null, so these flags only have to be recognized.
            unset = [f"{flag(key)}=probe" for key in defaults if defaults[key] == "null" and key not in FILE_ONLY]
            result = piko.run(*command, *unset)
            if result.returncode == EXIT_USAGE:
                yield f"{release.name}: a {kind} flag is not recognized: {_first_line(result.stderr)}"


def check_plugins(piko: Program) -> Iterator[str]:
    """Yield a message for each released plugin that fails to load or decides a request wrongly."""
    for path in sorted(RELEASES.glob("*/plugins/*.wasm")):
        cases = piko.write("cases.yaml", json.dumps({"plugin": str(path), **PLUGIN_CASES[path.stem]}))
        result = piko.run("plugin", "test", cases)
        if result.returncode != 0:
            yield f"{path.relative_to(RELEASES)}: {result.stdout}{result.stderr}"
