"""Forward authentication against a real oauth2-proxy, directly and behind a tunnel.

Usage: tests/python tests/forward-auth PIKO

oauth2-proxy comes from OAUTH2_PROXY or PATH. Users sign in with its htpasswd form, so no provider is contacted.
"""

import base64
import contextlib
import http.client
import http.server
import json
import os
import shutil
import sys
import tempfile
import threading
from pathlib import Path

from testkit import free_port, spawn, wait_for

# The password is "wonderland".
USERS = "alice:$2y$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu\n"
ENDPOINTS = ["direct", "tunneled", "admins", "open"]
CONFIG = """
proxy:
  endpoints:
    direct:
      access:
        any_of:
          - forward_auth: {url: "http://OAUTH2/", copy_headers: [x-auth-request-user]}
      routes: [{path: /oauth2, endpoint: oauth2, public: true}]
    tunneled:
      access:
        any_of:
          - forward_auth: {endpoint: oauth2, copy_headers: [x-auth-request-user]}
      routes: [{path: /oauth2, endpoint: oauth2, public: true}]
    admins:
      access:
        any_of:
          - forward_auth: {endpoint: oauth2, path: "/oauth2/auth?allowed_groups=admins"}
    oauth2: {internal: true}
"""


class Echo(http.server.BaseHTTPRequestHandler):
    """Responds with the request's headers."""

    def do_GET(self):
        body = json.dumps({name.lower(): value for name, value in self.headers.items()}).encode()
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args):
        pass


def request(proxy, endpoint, path="/", headers=None, form=None):
    headers = {"host": f"{endpoint}.example.com", **(headers or {})}
    if form:
        headers["content-type"] = "application/x-www-form-urlencoded"
    with contextlib.closing(http.client.HTTPConnection(proxy, timeout=30)) as connection:
        connection.request("POST" if form else "GET", path, form, headers)
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()


def basic(password):
    return {"authorization": "Basic " + base64.b64encode(f"alice:{password}".encode()).decode()}


def wait_for_status(proxy, endpoint, status):
    wait_for(f"{status} from {endpoint}", lambda: request(proxy, endpoint, headers=basic("wonderland"))[0] == status)


def check_sign_in(proxy, endpoint):
    status, _, page = request(proxy, endpoint, "/cart?id=7")
    assert status == 403 and 'action="/oauth2/sign_in"' in page, (status, page)
    assert f'value="http://{endpoint}.example.com/cart?id=7"' in page, page

    form = "username=alice&password=wonderland&rd=/cart"
    status, headers, _ = request(proxy, endpoint, "/oauth2/sign_in", form=form)
    assert (status, headers["location"]) == (302, "/cart"), (status, headers.items())
    cookie = headers["set-cookie"].split(";")[0]

    status, _, body = request(proxy, endpoint, "/cart", {"cookie": cookie, "x-auth-request-user": "root"})
    assert status == 200, (status, body)
    seen = json.loads(body)
    names = ["x-auth-request-user", "x-piko-auth-user", "x-piko-auth-groups", "x-piko-auth-method"]
    assert [seen.get(name) for name in names] == ["alice", "alice", "staff", "forward_auth"], seen

    # oauth2-proxy decides by X-Forwarded-Uri, which only the node may set.
    assert request(proxy, endpoint, "/public/logo")[0] == 200
    for headers in [{"x-forwarded-uri": "/public/logo"}, {"cookie": "_oauth2_proxy=wrong"}, basic("wrong")]:
        status = request(proxy, endpoint, "/cart", headers)[0]
        assert status in (401, 403), (headers, status)


def run(piko, oauth2_proxy, directory, stack):
    def start(name, *args):
        return spawn(stack, directory / f"{name}.log", *args)

    service = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Echo))
    threading.Thread(target=service.serve_forever, daemon=True).start()
    stack.callback(service.shutdown)
    oauth2, proxy, upstream, admin, gossip, peer = (f"127.0.0.1:{free_port()}" for _ in range(6))
    (directory / "users").write_text(USERS)
    (directory / "server.yaml").write_text(CONFIG.replace("OAUTH2", oauth2))
    auth = start(
        "oauth2-proxy",
        oauth2_proxy,
        f"--http-address={oauth2}",
        "--provider=github",
        "--client-id=unused",
        "--client-secret=unused",
        f"--cookie-secret={os.urandom(16).hex()}",
        "--cookie-secure=false",
        "--email-domain=*",
        f"--htpasswd-file={directory / 'users'}",
        "--htpasswd-user-group=staff",
        "--reverse-proxy",
        "--set-xauthrequest",
        "--upstream=static://202",
        "--skip-auth-route=GET=^/public",
        "--whitelist-domain=.example.com",
    )
    ports = {"proxy": proxy, "upstream": upstream, "admin": admin, "cluster.gossip": gossip, "cluster.peer": peer}
    flags = [f"--{port}.bind-addr={address}" for port, address in ports.items()]
    start("node", piko, "server", f"--config.path={directory / 'server.yaml'}", *flags)
    listeners = [f"{name}/127.0.0.1:{service.server_port}" for name in ENDPOINTS] + [f"oauth2/{oauth2}"]
    start("agent", piko, "agent", f"--endpoints={','.join(listeners)}", f"--connect.url=http://{upstream}")

    for endpoint in ["direct", "tunneled"]:
        wait_for_status(proxy, endpoint, 200)
        check_sign_in(proxy, endpoint)
        print(f"ok: sign-in, {endpoint}")

    assert request(proxy, "admins")[0] == 401
    assert request(proxy, "admins", headers=basic("wonderland"))[0] == 403
    assert request(proxy, "oauth2", "/ping")[0] == request(proxy, "unknown", "/ping")[0]
    print("ok: groups and the internal endpoint")

    auth.kill()
    auth.wait()
    for endpoint in ["direct", "tunneled"]:
        status, headers, _ = request(proxy, endpoint, headers=basic("wonderland"))
        assert (status, headers["x-piko-error"]) == (503, "auth_service_unavailable"), (endpoint, status)
    wait_for_status(proxy, "open", 200)
    print("ok: oauth2-proxy is down")


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    oauth2_proxy = os.environ.get("OAUTH2_PROXY") or shutil.which("oauth2-proxy")
    if not oauth2_proxy:
        print("SKIPPED tests/forward-auth: oauth2-proxy is not on PATH; install it or set OAUTH2_PROXY")
        sys.exit(77)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        try:
            run(sys.argv[1], oauth2_proxy, Path(directory), stack)
        except Exception:
            for log in sorted(Path(directory).glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)
            raise


main()
