"""NTLM as in IIS, with curl, requests and Chromium: logins are not shared between clients"""

import base64
import http.client
import re

import requests
import requests_ntlm
import spnego

from common import python, sh, step
from support.difference import Difference

KIND = "http"
NEEDS = ["chromium", "curl"]
PIP = ["pyspnego", "requests", "requests-ntlm"]
# All steps of a login need one connection.
WHY = {
    "NGINX": "NGINX opens a new connection for each request, and a login needs one for all its steps; also without Piko",
    "Caddy": "Caddy shares its connections between clients, so logins are lost; without Piko, they leak to other clients",
    "Envoy": "Envoy shares its connections between clients, so logins are lost; without Piko, they leak to other clients",
}
# A login may be lost, but nobody becomes another user.
LOST_LOGINS = {
    "a_login_by_curl": [r"((nobody 401|TEST\\anna 200)\n?){2}"],
    "whatever_the_service_offers": ["nobody 401"],
    "who_is_logged_in_stays_so": [r'\[("(nobody|TEST\\\\anna)"(, )?){5}\]',
                                  "FAILED PermissionError: Access denied: Server did not respond with NTLM challenge token"],
    "a_login_in_a_browser": [r'\["ERR_INVALID_AUTH_CREDENTIALS"\]'],
    "negotiate": [r'\[\[401, "nobody"\], \[401, "nobody"\]\]'],
}
REASONS = {(step, way): Difference(why, *results) for step, results in LOST_LOGINS.items() for way, why in WHY.items()}
# On a shared connection, the first step can meet another client's unfinished login, and gets no challenge.
REASONS |= {("negotiate", way): Difference(WHY[way], *LOST_LOGINS["negotiate"], r'\[\[401, "nobody"\]\]') for way in ("Caddy", "Envoy")}

SERVER = r'''
import base64, http.server, sys
import spnego

class Connection(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    context = user = None

    def do_GET(self):
        scheme, _, token = self.headers.get("Authorization", "").partition(" ")
        offer = scheme = "Negotiate" if self.path == "/negotiate" else "NTLM"
        if token:
            self.context = self.context or spnego.server(protocol=scheme.lower(), options=spnego.NegotiateOptions.use_ntlm)
            try:
                step = self.context.step(base64.b64decode(token))
            except Exception:  # A step that does not belong to this connection.
                step = self.context = None
            if step:
                offer += " " + base64.b64encode(step).decode()
            if self.context and self.context.complete:
                self.user = self.context.client_principal
        self.send_response(200 if self.user else 401)
        if not self.user:
            self.send_header("WWW-Authenticate", offer)
        text = (self.user or "nobody").encode()
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()

http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Connection).serve_forever()
'''


def start(work, port):
    (work / "users").write_text("TEST:anna:secret\nTEST:bert:hidden\n")
    yield ["env", f"NTLM_USER_FILE={work}/users", python(), "-c", SERVER, port]


def curl(way, *words):
    return sh(["curl", "-sS", "-m", "20", "-w", " %{http_code}\n", *words])


@step
def a_login_by_curl(way):
    # The second request goes by the connection that is logged in.
    return curl(way, "--ntlm", "-u", "TEST\\anna:secret", way.url("/"), way.url("/again"))


@step
def a_wrong_password(way):
    return curl(way, "--ntlm", "-u", "TEST\\anna:wrong", way.url("/"))


@step
def whatever_the_service_offers(way):
    return curl(way, "--anyauth", "-u", "TEST\\bert:hidden", "-d", "a=1", way.url("/"))


@step
def who_is_logged_in_stays_so(way):
    with requests.Session() as anna:
        anna.auth = requests_ntlm.HttpNtlmAuth("TEST\\anna", "secret")
        return [anna.get(way.url("/"), timeout=20).text for _ in range(5)]


@step
def strangers_are_nobody(way):
    # Each way has to hold this, whether it lets anna in or not.
    strangers = set()
    for _ in range(5):
        curl(way, "--ntlm", "-u", "TEST\\anna:secret", way.url("/"))
        strangers |= {requests.get(way.url("/"), timeout=20).text for _ in range(5)}
    return sorted(strangers)


@step
def a_login_in_a_browser(way):
    # It comes by HTTP/2 where it can, which has no such logins, and has to find its way to HTTP/1.1.
    url = way.url("/").replace("://", "://TEST%5Canna:secret@")
    command = ["chromium", "--headless", "--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-component-update",
               "--no-first-run", "--ignore-certificate-errors", f"--user-data-dir={way.work}/chromium", "--dump-dom", url]
    page = sh(command)
    if way.tls and "ERR_UNEXPECTED" in page:
        # Chromium may have opened a second connection ahead, by HTTP/2, and tries to log in on that. Sent to HTTP/1.1, it
        # does not know how to begin anew. Its user loads the page again.
        page = sh(command)
    return [text or error for text, error in re.findall(r"<pre[^>]*>(.*?)</pre>|(ERR_[A-Z0-9_]+)", page)]


@step
def negotiate(way):
    # SPNEGO, whose steps a client of its own has to take: requests' one speaks NTLM alone.
    login = spnego.client("TEST\\bert", "hidden", protocol="negotiate", options=spnego.NegotiateOptions.use_ntlm)
    connection = http.client.HTTPConnection(way.host, way.port, timeout=20)
    connection.sock = way.connect()
    seen, token = [], None
    while token or not seen:
        token = login.step(token)
        connection.request("GET", "/negotiate", headers={"Authorization": "Negotiate " + base64.b64encode(token).decode()} if token else {})
        answer = connection.getresponse()
        seen.append((answer.status, answer.read().decode()))
        token = base64.b64decode((answer.getheader("WWW-Authenticate") or "").partition(" ")[2])
    return seen
