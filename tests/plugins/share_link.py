"""`share-link` through two nodes, with the links that `piko token new` makes.

Usage: tests/python tests/plugins/share_link.py
"""

import base64
import hmac
import json
import subprocess
from pathlib import Path

from plugins.link_site import BY_LINK, PLUGIN, assert_no_token, expired_token, new_token, start_service
from plugins.node_pair import PIKO, piko, scratch, start_nodes
from testkit import free_port, wait_for
from testkit.client import request
from testkit.service import Handler, Service

APP = "app.example.com"
WEBSOCKET = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": "dGhlIHNhbXBsZSBub25jZQ==",
}
KEY_PAIRS = ("ES256", "ES384", "EdDSA")


class Collector(Handler):
    """Keeps the bytes of OTLP exports, in which text is not encoded."""

    exports = []

    def do_POST(self):
        self.exports.append(self.read_body().decode("latin-1"))
        self.send(200)


class Site:
    """Two nodes, and an agent at the second one."""

    def __init__(self, stack):
        self.service = start_service()
        self.second_port = start_service()
        self.inspector = f"127.0.0.1:{free_port()}"
        collector = Service(Collector)
        piko("token", "key", "link.key")
        routes = [
            {"path": "/public", "public": True},
            {"path": "/other", "endpoint": "other"},
            {"path": "/open", "endpoint": "open", "strip_prefix": True},
        ]
        endpoints = {
            "app": BY_LINK | {"routes": routes},
            "other": BY_LINK,
            "box": BY_LINK,
            "open": {"routes": [{"path": "/app", "endpoint": "app", "strip_prefix": True}]},
            "office": {
                "access": {"any_of": [{"ips": ["127.0.0.0/8"]}, {"plugin": {"name": "links"}}]},
                "routes": [{"path": "/open", "endpoint": "open", "strip_prefix": True}],
            },
            "staff": {"access": {"any_of": [{"plugin": {"name": "links", "claims": {"sub": ["ada"]}}}]}},
        }
        plugins = [PLUGIN | {"endpoints": list(endpoints)}]
        for algorithm in KEY_PAIRS:
            name = algorithm.lower()
            piko("token", "key", f"{name}.key", f"--algorithm={algorithm}")
            secrets = {"key": {"file": f"{name}.key.pub"}}
            plugins.append(PLUGIN | {"name": name, "endpoints": [name], "secrets": secrets})
            endpoints[name] = {"access": {"any_of": [{"plugin": {"name": name}}]}}
        config = {
            "proxy": {"domains": ["example.com"], "port_hosts": True, "endpoints": endpoints},
            "plugins": plugins,
            "log": {"level": "debug"},
            "traces": {"endpoint": f"http://127.0.0.1:{collector.server_port}", "protocol": "http", "sample_ratio": 1},
        }
        self.nodes = start_nodes(stack, config)
        listeners = [{"endpoint_id": name, "addr": self.service.addr} for name in endpoints if name != "box"]
        listeners.append({"endpoint_id": "box", "destinations": [self.service.addr, self.second_port.addr]})
        Path("agent.yaml").write_text(json.dumps({"listeners": listeners, "log": {"level": "debug"}}))
        self.nodes[1].agent("start", "--config.path=agent.yaml", f"--inspect.bind-addr={self.inspector}")

        def are_routed():
            nodes = request(self.nodes[0].admin, "GET", "/status/cluster/nodes").json()
            return any(node["endpoints"] == len(endpoints) for node in nodes)

        wait_for("the endpoints at the first node", are_routed)

    def send(self, host, target="/", token=None, headers=None, method="GET", node=0):
        cookie = {"cookie": f"__Host-piko_link={token}"} if token else {}
        return request(self.nodes[node].proxy, method, target, {"host": host, **cookie, **(headers or {})})


def assert_redirect(response, location):
    assert (response.status, response.headers["location"]) == (303, location), (
        response.status,
        response.headers.items(),
    )
    assert response.headers["cache-control"] == "no-store"
    assert response.headers["referrer-policy"] == "no-referrer"


def test_a_link_becomes_a_cookie_that_any_node_accepts(site):
    token = new_token(APP, "app", "--subject=ada", "--expires=2h")
    response = site.send(APP, f"/a%20b?x=1&piko_link={token}&y=2")
    assert_redirect(response, "/a%20b?x=1&y=2")
    cookie, *attributes = response.headers["set-cookie"].split("; ")
    assert {"Path=/", "Secure", "HttpOnly", "SameSite=None", "Partitioned"} < set(attributes)
    for node in (0, 1):
        seen = site.send(APP, headers={"cookie": f"a=1; {cookie}; b=2"}, node=node).json()
        assert (seen["x-piko-auth-method"], seen["x-piko-auth-user"], seen["cookie"]) == ("plugin", "ada", "a=1; b=2")
    assert site.send(APP).status == 401
    wait_for("the user in the access log", lambda: '"user":"ada"' in Path("piko.log").read_text())


def test_the_redirect_stays_on_the_host(site):
    host = "other.example.com"
    assert_redirect(site.send(host, f"//evil.test/a?piko_link={new_token(host, 'other')}"), "/.//evil.test/a")


def test_the_redirect_keeps_a_prefix_that_a_route_strips(site):
    for host in (APP, "office.example.com"):
        token = new_token(host, "app,office")
        assert_redirect(site.send(host, f"/open/a?piko_link={token}"), "/open/a")
    token = new_token("open.example.com", "app")
    assert_redirect(site.send("open.example.com", f"/app/a?piko_link={token}"), "/app/a")
    assert site.send("open.example.com", "/app/a", token).json()[":path"] == "/a"


def test_an_expired_or_forged_link_is_refused(site):
    piko("token", "key", "another.key")
    for token in (
        expired_token(APP, "app"),
        new_token(APP, "app", "--expires=0"),
        new_token(APP, "app", key="another.key"),
    ):
        response = site.send(APP, f"/?piko_link={token}")
        assert (response.status, response.headers["set-cookie"]) == (401, None)
        assert site.send(APP, token=token).status == 401


def test_a_link_is_valid_only_at_its_host_and_port(site):
    token = new_token(APP, "app,other")
    assert site.send(APP.upper(), token=token).status == 200
    for host in ("other.example.com", f"{APP}:8443"):
        assert site.send(host, f"/?piko_link={token}").status == 403
        assert site.send(host, token=token).status == 401


def test_a_link_opens_one_port_of_a_machine(site):
    host = f"{site.service.server_port}--box.example.com"
    other_port = site.second_port.server_port
    token = new_token(host, "box")
    assert site.send(host, token=token).status == 200
    assert site.send(f"{other_port}--box.example.com", token=token).status == 401
    assert site.send(host, token=token, headers={"x-piko-endpoint": "box"}).status == 401
    site.send(host, token=token, headers={"x-piko-destination": str(other_port)})
    assert not site.second_port.received


def test_a_link_opens_no_other_endpoint(site):
    broad = new_token(APP, "*")
    assert site.send(APP, token=broad, headers={"x-piko-endpoint": "other"}).status == 401
    for endpoint in ("app", "other"):
        assert site.send(APP, f"/_piko/v1/tcp/{endpoint}", broad, WEBSOCKET).status in (400, 401)
    assert site.send(APP, "/other", new_token(APP, "app")).status == 401
    assert site.send(APP, "/other", new_token(APP, "app,other")).status == 200


def test_a_sibling_page_cannot_use_the_cookie(site):
    token = new_token(APP, "app")
    own = {"origin": f"http://{APP}"}
    sibling = {"origin": "http://other.example.com"}
    assert site.send(APP, token=token, headers=own | WEBSOCKET).status == 101
    assert site.send(APP, token=token, headers=own, method="POST").status == 200
    assert site.send(APP, token=token, headers=sibling | WEBSOCKET).status == 403
    assert site.send(APP, token=token, headers=sibling, method="POST").status == 403
    for mode, status in (("no-cors", 403), ("navigate", 200)):
        headers = {"sec-fetch-site": "same-site", "sec-fetch-mode": mode}
        assert site.send(APP, token=token, headers=headers).status == status


def test_claim_rules_apply(site):
    host = "staff.example.com"
    assert site.send(host, token=new_token(host, "staff", "--subject=ada")).status == 200
    assert site.send(host, token=new_token(host, "staff", "--subject=bob")).status == 403


def test_a_request_that_needs_no_link_loses_it(site):
    for host, path in ((APP, "/public"), ("office.example.com", "/"), ("open.example.com", "/")):
        token = new_token(host, "app,office,open")
        response = site.send(host, f"{path}?piko_link={token}")
        assert_redirect(response, path)
        assert token in response.headers["set-cookie"]
        assert_redirect(site.send(host, f"{path}?piko_link={expired_token(host, 'app')}"), path)
        seen = site.send(host, path, token, {"referer": f"http://{host}/?piko_link={token}"}).json()
        assert not {"cookie", "referer"} & set(seen)


def test_a_public_key_verifies_links_and_is_no_secret(site):
    for algorithm in KEY_PAIRS:
        name = algorithm.lower()
        host = f"{name}.example.com"
        token = new_token(host, name, key=f"{name}.key")
        assert site.send(host, token=token).status == 200
        signed = new_token(host, name).rsplit(".", 1)[0]
        tag = hmac.digest(Path(f"{name}.key.pub").read_bytes().strip(), signed.encode(), "sha256")
        assert site.send(host, token=f"{signed}.{base64.urlsafe_b64encode(tag).decode().rstrip('=')}").status == 401


def test_a_private_key_is_refused(_):
    command = [PIKO, "plugin", "run", PLUGIN["path"], f"--secret=key={Path('es256.key').read_text()}"]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode != 0 and "secrets.key: expected a secret" in result.stderr, result.stderr


def test_a_new_key_withdraws_all_links(site):
    token = new_token(APP, "app")
    assert site.send(APP, token=token).status == 200
    piko("token", "key", "new.key")
    Path("new.key").replace("link.key")
    for node in (0, 1):
        wait_for("the new key", lambda node=node: site.send(APP, token=token, node=node).status == 401)
    assert site.send(APP, token=new_token(APP, "app")).status == 200


def check_no_token_has_leaked(site):
    assert site.send(APP, "/last-request", new_token(APP, "app")).status == 200

    def inspected():
        return request(site.inspector, "GET", "/api/har").body.decode()

    for where, read in (
        ("the service", lambda: json.dumps(site.service.received)),
        ("a log", Path("piko.log").read_text),
        ("a trace", lambda: "".join(Collector.exports)),
        ("the inspector", inspected),
    ):
        wait_for(f"the last request in {where}", lambda read=read: "/last-request" in read())
        assert_no_token(where, read())


def main():
    with scratch() as stack:
        site = Site(stack)
        tests = [test for name, test in globals().items() if name.startswith("test_")]
        for test in [*tests, check_no_token_has_leaked]:
            test(site)
            print(f"ok {test.__name__}", flush=True)


main()
