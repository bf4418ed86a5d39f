"""A mock OpenID Connect provider that signs everyone in, and a client that obtains a session cookie from a node."""

import base64
import hmac
import json
import secrets
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode, urljoin, urlsplit

CLIENT_ID = "bench"
CLIENT_SECRET = secrets.token_hex(32)
MAX_REDIRECTS = 10


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def id_token(issuer: str, nonce: str) -> str:
    now = int(time.time())
    user = {"sub": "bench", "email": "bench@example.com", "email_verified": True}
    claims = {"iss": issuer, "aud": CLIENT_ID, "iat": now, "exp": now + 86_400, "nonce": nonce, **user}
    signed = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return f"{signed}.{base64url(hmac.digest(CLIENT_SECRET.encode(), signed.encode(), 'sha256'))}"


class Provider(BaseHTTPRequestHandler):
    """The authorization code is the nonce, so the provider needs no state."""

    @property
    def issuer(self) -> str:
        return f"http://{self.headers['host']}"

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if url.path == "/authorize":
            query = dict(parse_qsl(url.query))
            result = urlencode({"code": query["nonce"], "state": query["state"]})
            self.send_response(302)
            self.send_header("location", f"{query['redirect_uri']}?{result}")
            self.end_headers()
        elif url.path == "/keys":
            self.send_json({"keys": []})
        else:
            self.send_json({
                "issuer": self.issuer,
                "authorization_endpoint": f"{self.issuer}/authorize",
                "token_endpoint": f"{self.issuer}/token",
                "jwks_uri": f"{self.issuer}/keys",
                "response_types_supported": ["code"],
                "subject_types_supported": ["public"],
                "id_token_signing_alg_values_supported": ["HS256"],
            })

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["content-length"])).decode()))
        token = id_token(self.issuer, form["code"])
        self.send_json({"access_token": "unused", "token_type": "Bearer", "expires_in": 86_400, "id_token": token})

    def send_json(self, value: object) -> None:
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Keep requests out of the benchmark's output."""


@contextmanager
def provider() -> Iterator[dict[str, str]]:
    """Run the provider, and yield its entry for `proxy.logins`."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Provider) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        issuer = f"http://127.0.0.1:{server.server_port}"
        try:
            yield {"issuer": issuer, "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET}
        finally:
            server.shutdown()


def log_in(proxy_port: int, host: str, issuer: str) -> str:
    """Follow the redirects as a browser would, and return the resulting Cookie header. `host` is never resolved."""
    ports = {host: proxy_port, urlsplit(issuer).netloc: urlsplit(issuer).port}
    jar: dict[str, str] = {}
    location = f"http://{host}/"
    for _ in range(MAX_REDIRECTS):
        url = urlsplit(location)
        cookie = "; ".join(f"{name}={value}" for name, value in jar.items() if value)
        headers = {"host": url.netloc, "accept": "text/html", "cookie": cookie}
        with closing(HTTPConnection("127.0.0.1", ports[url.netloc], timeout=10)) as connection:
            connection.request("GET", url._replace(scheme="", netloc="").geturl(), headers=headers)
            response = connection.getresponse()
            body = response.read()
        if response.status == 200:
            return cookie
        if "location" not in response.headers:
            sys.exit(f"login failed at {url.path} with {response.status}: {body.decode()}")
        for header in response.headers.get_all("set-cookie", []):
            name, value = header.partition(";")[0].split("=", 1)
            jar[name] = value
        location = urljoin(location, response.headers["location"])
    sys.exit(f"login did not finish within {MAX_REDIRECTS} redirects")
