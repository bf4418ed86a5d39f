"""A signed identity: the service gets a short-lived JWT that names the user whom the node has authenticated."""

import json
import time
from typing import Any

import jwt
import piko

HEADER = "x-identity"
JWKS_PATH = "/.well-known/identity/jwks.json"
LIFETIME_SECONDS = 60
# The members of a JWK that only a private or symmetric key has (RFC 7518, section 6).
SECRET_MEMBERS = {"d", "p", "q", "dp", "dq", "qi", "oth", "k"}


def find_public_key(private_key: bytes, keys: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the JWK that verifies this key's signatures, so that a mismatch rejects the configuration."""
    for jwk in keys:
        try:
            if piko.crypto.verify(jwk["alg"], jwk, b"", piko.crypto.sign(jwk["alg"], private_key, b"")):
                return jwk
        except piko.Error:
            # A key of another type, such as one that is being retired.
            continue
    raise ValueError("files.jwks: expected the public key of secrets.key")


def identity(request: piko.Request) -> dict[str, str] | None:
    """Return the user of a policy, or else of the token. The node removes `x-piko-auth-*` headers that clients send."""
    if user := request.header("x-piko-auth-user"):
        return {"sub": user, "auth_method": request.header("x-piko-auth-method") or ""}
    subject = (request.claims or {}).get("sub")
    return {"sub": subject, "auth_method": "token"} if subject and isinstance(subject, str) else None


@piko.register
class SignedIdentity(piko.Plugin):
    def __init__(self, config: str) -> None:
        self.issuer = json.loads(config or "{}").get("issuer")
        if not self.issuer or not isinstance(self.issuer, str):
            raise ValueError("issuer: expected the value of the claim iss, such as https://piko.example.com")
        key = piko.secret("key")
        if key is None:
            raise ValueError("secrets.key: is required")
        keys = json.loads(piko.read_file("jwks")).get("keys", [])
        if any(SECRET_MEMBERS & jwk.keys() or not {"alg", "kid"} <= jwk.keys() for jwk in keys):
            raise ValueError("files.jwks: expected only public keys, each with alg and kid")
        self.key, self.jwk = key, find_public_key(key, keys)
        self.jwks = json.dumps({"keys": keys})

    def on_request(self, request: piko.Request) -> piko.Verdict:
        if request.protocol != "http":
            return None
        if request.path == JWKS_PATH:
            return piko.Response(200, self.jwks, {"content-type": "application/json", "cache-control": "max-age=300"})
        request.remove_header(HEADER)
        if (user := identity(request)) and (endpoint := request.endpoint):
            now = int(time.time())
            # With `aud`, a service cannot use its tokens at another one.
            claims = {**user, "iss": self.issuer, "aud": endpoint, "iat": now, "exp": now + LIFETIME_SECONDS}
            request.set_header(HEADER, jwt.encode(claims, self.key, self.jwk["alg"], {"kid": self.jwk["kid"]}))
        return None
