"""OAuth token exchange (RFC 8693): each service gets a token for its own audience, in place of the client's."""

import base64
import json
from urllib.parse import quote_plus, urlencode

import piko

GRANT_TYPE = "urn:ietf:params:oauth:grant-type:token-exchange"
ACCESS_TOKEN = "urn:ietf:params:oauth:token-type:access_token"
# A cached token must still be valid when the service checks it.
EXPIRY_MARGIN_SECONDS = 30


@piko.register
class TokenExchange(piko.Plugin):
    def __init__(self, config: str) -> None:
        settings = json.loads(config or "{}")
        client_id = settings.get("client_id")
        if not client_id or not isinstance(client_id, str):
            raise ValueError("client_id: expected the plugin's client ID at the identity provider")
        audiences = settings.get("audiences")
        if not isinstance(audiences, dict) or not all(value and isinstance(value, str) for value in audiences.values()):
            raise ValueError("audiences: expected the audience of each endpoint, as in {orders: orders-api}")
        secret = piko.secret("client_secret")
        if not secret:
            raise ValueError("secrets.client_secret: is required")
        self.audiences: dict[str, str] = audiences
        # RFC 6749, section 2.3.1.
        credentials = f"{quote_plus(client_id)}:{quote_plus(secret.strip())}"
        self.authorization = "Basic " + base64.b64encode(credentials.encode()).decode()

    def on_request(self, request: piko.Request) -> piko.Verdict:
        audience = self.audiences.get(request.endpoint or "")
        if request.protocol != "http" or audience is None:
            return None
        subject_token = request.token
        if subject_token is None:
            if request.claims is not None:
                raise RuntimeError("cannot read the client's token: set `token: true` for this plugin")
            return piko.Response(401, "a token is required\n", {"www-authenticate": "Bearer"})
        key = piko.crypto.digest("SHA-256", f"{subject_token} {audience}").hex()
        token = piko.cache.get(key) or self.exchange(subject_token, audience, key)
        if token is None:
            return piko.Response(403, "the identity provider refused a token for this service\n")
        request.set_header("authorization", b"Bearer " + token)
        return None

    def exchange(self, subject_token: str, audience: str, cache_key: str) -> bytes | None:
        """Request a token for the audience, and cache it. Return None if the provider refuses."""
        form = {
            "grant_type": GRANT_TYPE,
            "subject_token": subject_token,
            "subject_token_type": ACCESS_TOKEN,
            "audience": audience,
        }
        headers = {"authorization": self.authorization, "content-type": "application/x-www-form-urlencoded"}
        # Concurrent requests with one token and audience share one exchange.
        response = piko.fetch("idp", method="POST", headers=headers, body=urlencode(form), coalesce=True)
        # RFC 8693, section 2.2.2 specifies 400. Some providers use 403.
        if response.status in (400, 403):
            return None
        if not response.ok:
            raise RuntimeError(f"the identity provider responded with {response.status}")
        issued = response.json()
        token: bytes = issued["access_token"].encode()
        ttl = float(issued.get("expires_in", 0)) - EXPIRY_MARGIN_SECONDS
        if ttl > 0:
            piko.cache.set(cache_key, token, ttl)
        return token
