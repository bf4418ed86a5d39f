"""A shared link in Chromium, over HTTPS and through two nodes, with third-party cookies blocked.

Usage: tests/python tests/pages/share_link.py
"""

import json
import ssl
from http.client import HTTPSConnection
from pathlib import Path

from pages.browser import Browser, eventually
from plugins.link_site import BY_LINK, PLUGIN, assert_no_token, expired_token, new_token, start_service
from plugins.node_pair import piko, scratch, start_nodes

# The functions with which a page tries to reach a host.
PROBES = """
const socket = (host) => new Promise((resolve) => {
  const connection = new WebSocket(`wss://${host}/socket`);
  connection.onmessage = (event) => { resolve(event.data); connection.close(); };
  connection.onerror = () => resolve('refused');
});
const script = (url) => new Promise((resolve) => {
  const events = {onload: () => resolve('loaded'), onerror: () => resolve('refused')};
  document.head.append(Object.assign(document.createElement('script'), {src: url}, events));
});
const frame = (url) => new Promise((resolve, reject) => {
  setTimeout(() => reject(new Error('the frame has not reported')), 120_000);
  onmessage = (event) => resolve(event.data);
  document.body.append(Object.assign(document.createElement('iframe'), {src: url}));
});
const load = (url) => new Promise((resolve) => {
  document.body.append(Object.assign(document.createElement('iframe'), {src: url, onload: () => resolve()}));
});
"""
# The shared page reports what works, and everything that it can find out about its URL and cookies.
REPORT = """
(async () => parent.postMessage({
  socket: await socket(location.host),
  post: (await fetch('/form', {method: 'POST', body: 'a'})).status,
  worker: await navigator.serviceWorker.register('/worker.js').then(() => 'registered', () => 'refused'),
  url: location.href,
  visible: [document.cookie, document.referrer, performance.getEntries(), navigation.entries().map((one) => one.url)]
    .map((value) => JSON.stringify(value)),
}, '*'))();
"""
FILES = {
    "/": ("text/html", '<!doctype html><script src="/probes.js"></script><body>'),
    "/page": ("text/html", '<!doctype html><script src="/probes.js"></script><script src="/report.js"></script>'),
    "/probes.js": ("text/javascript", PROBES),
    "/report.js": ("text/javascript", REPORT),
    "/private.js": ("text/javascript", ""),
    "/worker.js": ("text/javascript", ""),
}


def is_served(node, host, token):
    connection = HTTPSConnection(node.proxy, context=ssl._create_unverified_context(), timeout=60)
    connection.request("GET", "/", headers={"host": host, "cookie": f"__Host-piko_link={token}"})
    return connection.getresponse().status == 200


def open_page(browser, url):
    browser.visit(url, 1280)
    eventually(url, lambda: browser.js("typeof load === 'function' && document.readyState === 'complete'"))


def requests_for(service, path):
    return [head for head in service.received if head[":path"] == path]


def main():
    with scratch() as stack:
        piko("token", "key", "link.key")
        piko("cert", "new", "node", "--host=*.boxes.test", "--host=portal.test")
        proxy = {
            "domains": ["boxes.test"],
            "tls": {"cert": "certs/node.pem", "key": "certs/node-key.pem"},
            "endpoints": {"app": BY_LINK, "sibling": BY_LINK, "portal": {"hosts": ["portal.test"]}},
        }
        # With a secret, the nodes need not trust each other's certificates.
        first, second = start_nodes(stack, {"proxy": proxy, "plugins": [PLUGIN], "cluster": {"secret": "s" * 32}})
        service = start_service(FILES)
        second.agent("--endpoints=" + ",".join(f"{name}/{service.addr}" for name in proxy["endpoints"]))
        port = first.proxy_port
        app, sibling, portal = (f"{host}:{port}" for host in ("app.boxes.test", "sibling.boxes.test", "portal.test"))
        token = new_token(app, "app", "--subject=ada", "--expires=2h")
        sibling_token = new_token(sibling, "sibling", "--expires=2h")
        eventually("the agent", lambda: is_served(first, app, token) and is_served(first, sibling, sibling_token))
        eventually("the portal", lambda: is_served(first, portal, ""))

        flags = [
            "--ignore-certificate-errors",
            "--host-resolver-rules=MAP * 127.0.0.1",
            "--test-third-party-cookie-phaseout",
        ]
        browser = Browser(Path.cwd(), *flags)
        stack.callback(browser.process.wait)
        stack.callback(browser.ask, "Browser.close")

        open_page(browser, f"https://{portal}/")
        browser.js(f"load('https://{app}/page?expired&piko_link={expired_token(app, 'app')}')")
        assert not [head for head in service.received if "expired" in head[":path"]]
        assert browser.js(f"socket('{app}')") == "refused"
        print("ok an expired link does not open the page")

        report = browser.js(f"frame('https://{app}/page?a=1&piko_link={token}')")
        assert report["url"] == f"https://{app}/page?a=1", report
        assert (report["socket"], report["post"], report["worker"]) == ("hello ada", 200, "refused"), report
        assert_no_token("the page", json.dumps(report))
        print("ok a page with a script and a WebSocket works in a foreign iframe")

        assert browser.js(f"socket('{app}')") == "refused"
        assert browser.js(f"script('https://{app}/private.js')") == "refused"
        print("ok the page around the iframe cannot use its cookie")

        browser.js(f"load('https://{sibling}/page?sibling&piko_link={token}')")
        assert not [head for head in service.received if "sibling" in head[":path"]]
        print("ok the link does not open a sibling host")

        open_page(browser, f"https://{app}/?piko_link={token}")
        assert browser.js(f"socket('{app}')") == "hello ada"
        open_page(browser, f"https://{sibling}/?piko_link={sibling_token}")
        assert browser.js(f"socket('{app}')") == "refused"
        assert browser.js(f"script('https://{app}/private.js')") == "refused"
        browser.js(
            f"fetch('https://{app}/forged', {{method: 'POST', mode: 'no-cors', credentials: 'include'}}).then(() => 0)"
        )
        assert not requests_for(service, "/forged") + requests_for(service, "/private.js")
        # The browser does send the cookie from here, so it is the plugin that has refused those requests.
        assert browser.js(f"frame('https://{app}/page')")["socket"] == "hello ada"
        print("ok a sibling's page cannot use the cookie")

        open_page(browser, f"https://{app}/")
        browser.visit(f"https://{app}//portal.test/?piko_link={token}", 1280)
        eventually("the redirect", lambda: browser.js("location.href") == f"https://{app}//portal.test/")
        print("ok the redirect stays on the host")

        assert_no_token("the service", json.dumps(service.received))
        assert_no_token("a log", Path("piko.log").read_text())


main()
