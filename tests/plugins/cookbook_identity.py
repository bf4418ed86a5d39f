"""The tests of tests/plugins/cookbook for the examples that handle keys, tokens and sessions."""

import base64
import concurrent.futures
import contextlib
import hashlib
import http.client
import json
import os
import shutil
import subprocess
import threading
import time
import urllib.parse
from pathlib import Path

from encryption import base64url, encrypt_jwe
from harness import ROOT, equal
from login.providers import SECRET, OidcProvider
from login.steps import log_in, page, visit
from pages.browser import Browser
from testkit import free_port, spawn, wait_for
from testkit.service import Handler, Service
from two_nodes import TIMEOUT, cluster, received, send, tried

# Chromium resolves every name under localhost to loopback.
DOMAIN = "tunnel.localhost"


def identify(service, request):
    identity = [request.headers[f"x-piko-auth-{name}"] for name in ("method", "user")]
    service.reply(200, {"content-type": "text/plain"}, [f"identity: {json.dumps(identity)}".encode()])


def logged_users(path):
    """Return the user and the status of each request for a path in the nodes' access logs."""
    lines = [json.loads(line) for line in Path("piko.log").read_text().split("\n")[:-1] if line.startswith("{")]
    return [(line.get("user"), line["status"]) for line in lines if line.get("path") == path and "client" in line]


def start_provider(stack, callback):
    """Install and start npm's `oidc-provider`, and return its issuer."""
    shutil.copytree(ROOT / "tests/login", "provider", ignore=shutil.ignore_patterns("node_modules"))
    subprocess.check_call(["npm", "ci", "--silent", "--prefix", "provider"])
    port = free_port()
    spawn(stack, "provider.log", "node", "provider/provider.mjs", port, callback, SECRET)
    wait_for("the provider", lambda: send(port, "/.well-known/openid-configuration").status == 200)
    return f"http://127.0.0.1:{port}"


def key_or_login():
    port, limit = free_port(), 10
    callback = f"http://login.{DOMAIN}:{port}/.piko/login/callback"
    # The key of `seller` belongs to another user than the login of that name.
    users = {"robot": ["partners"], "seller": ["partners"], "outsider": []}
    keys = [
        {"sha256": hashlib.sha256(f"key-of-{user}".encode()).hexdigest(), "user": user, "groups": groups}
        for user, groups in users.items()
    ]
    plugin = {"name": "keys", "path": "key_or_login.wasm", "endpoints": ["app"], "config": {"keys": keys}}
    methods = [
        {"plugin": {"name": "keys", "claims": {"groups": ["partners"]}}},
        {"login": {"name": "staff", "claims": {"groups": ["sales"]}}},
    ]
    policy = {"access": {"any_of": methods}, "rate_limit": {"requests": limit, "per": "24h", "by": "identity"}}
    Path("oidc.secret").write_text(SECRET)
    with contextlib.ExitStack() as stack:
        login = {"client_id": "piko", "client_secret_file": "oidc.secret", "callback": callback}
        login["issuer"] = start_provider(stack, callback)
        proxy = {"domains": [DOMAIN], "logins": {"staff": login}, "endpoints": {"app": policy}}
        stack.enter_context(cluster([plugin], proxy, ["app"], identify, port))
        browser = Browser(Path.cwd())
        stack.callback(browser.process.wait)
        stack.callback(browser.process.terminate)

        def script(key, path="/", **headers):
            return send(port, path, {"host": f"app.{DOMAIN}:{port}", "x-api-key": key, **headers})

        def fetch(path):
            return browser.js(f"fetch('{path}').then((response) => response.status)")

        visit(browser, f"http://app.{DOMAIN}:{port}/both")
        log_in(browser, OidcProvider(), "seller")
        equal(page(browser, "identity: "), 'identity: ["login", "seller"]')
        equal(script("key-of-robot", "/both").body, b'identity: ["plugin", "robot"]')
        [headers] = [request.headers for request in received if request.path == "/both"]
        equal((headers["x-api-key"], headers["x-piko-auth-groups"]), (None, "partners"))
        wait_for("both users in the log", lambda: {("seller", 200), ("robot", 200)} <= set(logged_users("/both")))

        # A wrong key gets no redirect to the login, even if the client accepts a page.
        for headers in ({}, {"accept": "text/html", "sec-fetch-mode": "navigate"}):
            reply = script("wrong", **headers)
            equal((reply.status, reply.body), (401, b"invalid API key\n"))
        reply = script("")
        equal((reply.status, reply.headers["www-authenticate"]), (401, 'ApiKey header="x-api-key"'))
        equal(script("key-of-outsider").status, 403)

        equal([script("key-of-robot").status for _ in range(limit)], [200] * (limit - 1) + [429])
        equal(fetch("/"), 200)
        equal([fetch("/") for _ in range(limit)][-1], 429)
        equal([script("key-of-seller").status for _ in range(limit + 1)], [200] * limit + [429])
    assert "key-of-" not in Path("piko.log").read_text()


class TokenService(Handler):
    """Exchanges tokens as RFC 8693 describes. The subject's name may select a failure."""

    KEY = "e" * 32
    exchanges = []
    may_respond = threading.Event()

    def do_POST(self):
        import jwt

        form = dict(urllib.parse.parse_qsl(self.read_body().decode()))
        self.exchanges.append((self.headers["authorization"], form))
        assert self.may_respond.wait(TIMEOUT), "the clients did not send their requests"
        subject = jwt.decode(form["subject_token"], options={"verify_signature": False})["sub"]
        token = jwt.encode({"sub": subject, "aud": form["audience"]}, self.KEY)
        issued = {"access_token": token, "token_type": "Bearer", "expires_in": 10 if subject == "brief" else 3600}
        failures = {"refused": (400, {"error": "invalid_target"}), "broken": (500, {}), "garbled": (200, {})}
        status, reply = failures.get(subject, (200, issued))
        self.send(status, json.dumps(reply).encode())


def send_concurrently(port, headers, count):
    """Return the statuses of requests that have all been sent before the token service responds."""
    TokenService.may_respond.clear()
    all_sent = threading.Barrier(count, TokenService.may_respond.set, TIMEOUT)

    def get(_):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/", headers=headers)
            all_sent.wait()
            return connection.getresponse().status

    received.clear()
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        return list(pool.map(get, range(count)))


def check_exchange(url, on_error):
    import jwt

    token_key, expiry = "k" * 32, int(time.time()) + 3600
    endpoints = ["orders", "billing", "unlisted"]
    config = {"client_id": "piko", "audiences": {"orders": "orders-api", "billing": "billing-api"}}
    grants = {"token": True, "backends": {"idp": {"url": url}}, "secrets": {"client_secret": {"value": "a:b c-secret"}}}
    plugin = {"name": "exchange", "path": "token_exchange.wasm", "on_error": on_error, "config": config, **grants}

    def token_of(user):
        return jwt.encode({"sub": user, "exp": expiry, "piko": {"endpoints": endpoints}}, token_key)

    def headers_of(user, endpoint):
        return {"x-piko-endpoint": endpoint, "authorization": f"Bearer {token_of(user)}"}

    def seen_by_services(user):
        """Return the claims that each request brought to its service, none of which has the client's token."""
        assert not any(token_of(user) in str(request.headers) for request in received)
        tokens = [request.headers.get("authorization", "").removeprefix("Bearer ") for request in received]
        options = {"algorithms": ["HS256"], "options": {"verify_aud": False}}
        return [jwt.decode(token, TokenService.KEY, **options) if token else None for token in tokens]

    proxy = {"auth": {"hmac_secret_key": token_key}}
    with cluster([plugin], proxy, endpoints, lambda service, _: service.reply(200, {}, [])) as port:

        def check(user, endpoint, status, seen, exchanges):
            TokenService.exchanges.clear()
            reply = send(port, "/", headers_of(user, endpoint))
            actual = (reply.status, seen_by_services(user), len(TokenService.exchanges))
            equal((user, endpoint, actual), (user, endpoint, (status, seen, exchanges)))

        TokenService.exchanges.clear()
        equal(send_concurrently(port, headers_of("ada", "orders"), 50), [200] * 50)
        equal(seen_by_services("ada"), [{"sub": "ada", "aud": "orders-api"}] * 50)
        form = {
            "grant_type": "urn:ietf:params:oauth:grant-type:token-exchange",
            "subject_token": token_of("ada"),
            "subject_token_type": "urn:ietf:params:oauth:token-type:access_token",
            "audience": "orders-api",
        }
        equal(len(TokenService.exchanges), 1)
        equal(TokenService.exchanges[0], ("Basic " + base64.b64encode(b"piko:a%3Ab+c-secret").decode(), form))

        check("ada", "orders", 200, [{"sub": "ada", "aud": "orders-api"}], 0)
        check("ada", "billing", 200, [{"sub": "ada", "aud": "billing-api"}], 1)
        check("bob", "orders", 200, [{"sub": "bob", "aud": "orders-api"}], 1)
        check("ada", "unlisted", 200, [None], 0)
        # A token that is about to expire is not cached.
        for _ in range(2):
            check("brief", "orders", 200, [{"sub": "brief", "aud": "orders-api"}], 1)
        check("refused", "orders", 403, [], 1)
        for user in ("broken", "garbled"):
            if on_error == "allow":
                check(user, "orders", 200, [None], 1)
            else:
                check(user, "orders", 503, [], 1)
        wait_for("the failure in the log", lambda: "responded with 500" in Path("piko.log").read_text())
    # Every JWT starts like this.
    assert "eyJ" not in Path("piko.log").read_text()


def token_exchange():
    with Service(TokenService) as server:
        for on_error in ("deny", "allow"):
            check_exchange(f"http://127.0.0.1:{server.server_port}/token", on_error)


def session_cookie():
    key, now = os.urandom(32), int(time.time())
    config = {"claim": "plan", "routes": {"free": "shared", "pro": "dedicated"}}
    secrets = {"key": {"value": base64url(key)}}
    plugin = {"name": "session", "path": "session_cookie.wasm", "endpoints": ["app"], "secrets": secrets}
    proxy = {"endpoints": {"shared": {"internal": True}, "dedicated": {"internal": True}}}

    def session(plan, key=key, **claims):
        token = encrypt_jwe(key, {"plan": plan, "exp": now + 3600, "profile": "x" * 4600, **claims})
        assert len(token) > 6 * 1024
        return token

    def split(token):
        return f"session.0={token[:4000]}; theme=dark; session.1={token[4000:]}"

    with cluster([plugin | {"config": config}], proxy, ["shared", "dedicated"], identify) as port:

        def check(cookie, status, way):
            equal((send(port, "/", {"cookie": cookie}).status, tried()), (status, way))

        check(f"session={session('free')}", 200, ["shared"])
        check(split(session("free")), 200, ["shared"])
        # These leave enough garbage for the node to replace instances.
        cookie = split(session("pro"))
        for _ in range(2000):
            check(cookie, 200, ["dedicated"])
        for plan in ("unknown", "constructor", ["pro"], None):
            check(split(session(plan)), 403, [])
        never_expires = encrypt_jwe(key, {"plan": "pro"})
        for token in (session("pro", exp=now - 1), session("pro", bytes(32)), session("pro")[:-2], never_expires):
            check(split(token), 401, [])
        for cookie in ("", "session=a.b.c.d.e", "session=%", f"session.0={session('pro')[:4000]}"):
            check(cookie, 401, [])
        assert send(port, "/", {"x-piko-endpoint": "dedicated"}).status >= 400
        equal(tried(), [])
