"""The MCP SDK's authorization server, which here approves every request as `anna`: oauth_server.py URL CERT KEY"""

import secrets
import sys
import time

import jwt
import uvicorn
from cryptography.hazmat.primitives.asymmetric import ec
from mcp.server.auth.provider import AuthorizationCode, construct_redirect_uri
from mcp.server.auth.routes import create_auth_routes
from mcp.server.auth.settings import ClientRegistrationOptions
from mcp.shared.auth import OAuthToken
from pydantic import AnyHttpUrl
from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

ISSUER, TLS_CERT, TLS_KEY = sys.argv[1:]
KEY = ec.generate_private_key(ec.SECP256R1())
LIFETIME_SECONDS = 600


class Provider:
    def __init__(self):
        self.clients, self.codes = {}, {}

    async def register_client(self, client):
        self.clients[client.client_id] = client

    async def get_client(self, client_id):
        return self.clients.get(client_id)

    async def authorize(self, client, params):
        code, expiry = secrets.token_hex(), time.time() + LIFETIME_SECONDS
        request = dict(params) | {"scopes": params.scopes or []}
        self.codes[code] = AuthorizationCode(code=code, client_id=client.client_id, expires_at=expiry, **request)
        return construct_redirect_uri(str(params.redirect_uri), code=code, state=params.state)

    async def load_authorization_code(self, _client, code):
        return self.codes.pop(code, None)

    async def exchange_authorization_code(self, _client, code):
        # The audience and scope are those that the client learned by discovery.
        claims = {"iss": ISSUER, "sub": "anna", "aud": code.resource, "scope": " ".join(code.scopes)}
        return OAuthToken(access_token=jwt.encode(claims | {"exp": int(code.expires_at)}, KEY, "ES256"))


def key_set(_request):
    return JSONResponse({"keys": [jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True)]})


registration = ClientRegistrationOptions(enabled=True)
routes = create_auth_routes(Provider(), AnyHttpUrl(ISSUER), client_registration_options=registration)
app = Starlette(routes=[*routes, Route("/jwks.json", key_set)])
uvicorn.run(app, port=AnyHttpUrl(ISSUER).port, ssl_certfile=TLS_CERT, ssl_keyfile=TLS_KEY)
