"""The session cookies that each release issued, stored under `releases/`.

To add those of a release, run
`tests/python tests/compat/sessions.py BINARY tests/compat/releases/COMMIT/sessions`. It needs
OpenSSL.
"""

import http.server
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from deployment import SECRET, Node, base64url, node_config, reserve_addr, serve_http, start_node
from released_files import RELEASES
from testkit.client import Response, request
from testkit.program import ROOT, CheckError, Program

# Fixed, because a session is bound to its issuer.
PROVIDER = ("127.0.4.1", 10400)
ISSUER = f"http://{PROVIDER[0]}:{PROVIDER[1]}"
KEYS = ROOT / "crates/auth/src/testdata"
# The group that each endpoint requires. A session with a long one is compressed.
GROUPS = {"plain": "sales", "compressed": "sales" * 1000}


def _start(piko: Program, stack: ExitStack) -> Node:
    config = node_config()
    config["cluster"]["secret"] = SECRET
    config["proxy"] |= {
        "domains": ["piko.test"],
        "logins": {"staff": {"issuer": ISSUER, "client_id": "piko", "session_lifetime": f"{90 * 365}d"}},
        "endpoints": {
            name: {"access": {"any_of": [{"login": {"name": "staff", "claims": {"groups": [group]}}}]}}
            for name, group in GROUPS.items()
        },
    }
    return start_node(piko, stack, "sessions", config)


def _get(node: Node, endpoint: str, target: str = "/", **headers: str) -> Response:
    return request(node.proxy, "GET", target, {"host": f"{endpoint}.piko.test", **headers})


def check(piko: Program) -> Iterator[str]:
    """Yield a message for each released session that a node does not accept."""
    with ExitStack() as stack:
        # A valid session needs no provider.
        reserve_addr(stack, PROVIDER)
        node = _start(piko, stack)
        for path in sorted(RELEASES.glob("*/sessions/*.txt")):
            cookie = path.read_text(encoding="utf-8").strip()
            # No agent is connected, so a request that is admitted gets 502.
            statuses = _get(node, path.stem).status, _get(node, path.stem, cookie=cookie).status
            if statuses != (401, 502):
                yield f"{path.relative_to(RELEASES)}: the statuses without and with it are {statuses}"


class _Provider(http.server.BaseHTTPRequestHandler):
    """An OpenID provider whose authorization code is `ENDPOINT NONCE`."""

    def do_GET(self) -> None:
        if self.path == "/keys":
            modulus = json.loads((KEYS / "keys.json").read_bytes())["rsa"]["n"]
            self._respond(keys=[{"kty": "RSA", "kid": "1", "n": modulus, "e": "AQAB"}])
            return
        self._respond(
            issuer=ISSUER,
            authorization_endpoint=f"{ISSUER}/authorize",
            token_endpoint=f"{ISSUER}/token",
            jwks_uri=f"{ISSUER}/keys",
            response_types_supported=["code"],
            subject_types_supported=["public"],
            id_token_signing_alg_values_supported=["RS256"],
        )

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        (endpoint, nonce), now = form["code"].split(), int(time.time())
        claims = {"iss": ISSUER, "aud": "piko", "sub": "ada", "iat": now, "exp": now + 60, "nonce": nonce}
        parts = [{"alg": "RS256", "kid": "1"}, {**claims, "groups": [GROUPS[endpoint]]}]
        payload = ".".join(base64url(json.dumps(part).encode()) for part in parts)
        command = ["openssl", "dgst", "-sha256", "-sign", str(KEYS / "rsa-private.pem")]
        signature = base64url(subprocess.check_output(command, input=payload.encode()))
        self._respond(access_token="opaque", token_type="Bearer", id_token=f"{payload}.{signature}")

    def _respond(self, **body: Any) -> None:
        self.send_response_only(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def _cookies(response: Response) -> str:
    if "location" not in response.headers:
        raise CheckError(f"the login failed with {response.status}: {response.body!r}")
    pairs = (cookie.partition(";")[0] for cookie in response.headers.get_all("set-cookie", []))
    return "; ".join(pair for pair in pairs if not pair.endswith("="))


def write(binary: Path, out: Path) -> None:
    """Log in to each endpoint of a release."""
    out.mkdir()
    with tempfile.TemporaryDirectory(prefix="piko-compat-") as scratch, ExitStack() as stack:
        serve_http(stack, _Provider, PROVIDER)
        node = _start(Program(binary, Path(scratch)), stack)
        for endpoint in GROUPS:
            started = _get(node, endpoint, accept="text/html")
            cookie, params = _cookies(started), dict(parse_qsl(urlsplit(started.headers["location"]).query))
            query = urlencode({"state": params["state"], "code": f"{endpoint} {params['nonce']}"})
            finished = _get(node, endpoint, f"/.piko/login/callback?{query}", cookie=cookie)
            (out / f"{endpoint}.txt").write_text(_cookies(finished) + "\n", encoding="utf-8")


if __name__ == "__main__":
    write(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
