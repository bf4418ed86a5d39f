"""The service behind the tests of `share-link`, and the links to it."""

import base64
import hashlib
import json

from plugins.node_pair import ROOT, piko
from testkit.service import Handler, Service

PLUGIN = {
    "name": "links",
    "path": str(ROOT / "plugins/dist/share-link.wasm"),
    "secrets": {"key": {"file": "link.key"}},
    # A debug build on a busy machine can exceed the default.
    "timeout": "5s",
}
BY_LINK = {"access": {"any_of": [{"plugin": {"name": "links"}}]}}
# RFC 6455, section 1.3.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
tokens = []


def new_token(host, endpoints, *flags, key="link.key"):
    token = piko("token", "new", f"--key-file={key}", f"--audience={host}", f"--endpoints={endpoints}", *flags)
    tokens.append(token)
    return token


def expired_token(host, endpoints):
    with open("expired.json", "w") as file:
        json.dump({"exp": 1}, file)
    return new_token(host, endpoints, "--claims-file=expired.json", "--expires=0")


def assert_no_token(where, text):
    assert tokens
    for token in tokens:
        assert token.rsplit(".", 1)[1] not in text, f"a token has reached {where}"


def start_service(files=None):
    """Serves `files` by path, greets WebSockets, and echoes the head of any other request."""
    return Service(Site, files=files or {}, received=[])


class Site(Handler):
    protocol_version = "HTTP/1.1"

    def respond(self):
        body = self.read_body()
        head = {name.lower(): value for name, value in self.headers.items()}
        head |= {":method": self.command, ":path": self.path}
        self.server.received.append(head | {":body": body.decode(errors="replace")})
        if "sec-websocket-key" in head:
            self.greet(head)
            return
        content_type, text = self.server.files.get(self.path.split("?")[0], ("application/json", json.dumps(head)))
        self.send(200, text.encode(), {"content-type": content_type})

    def greet(self, head):
        digest = hashlib.sha1((head["sec-websocket-key"] + WEBSOCKET_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("connection", "upgrade")
        self.send_header("upgrade", "websocket")
        self.send_header("sec-websocket-accept", base64.b64encode(digest).decode())
        self.end_headers()
        text = f"hello {head.get('x-piko-auth-user')}".encode()
        self.wfile.write(bytes([0x81, len(text)]) + text)
        # The client closes first, so it has read the greeting.
        self.rfile.read(1)
        self.close_connection = True

    do_GET = do_POST = respond
