"""The `python` blocks of docs/guides/python.md, each as its own program. Only their ports are replaced."""

import contextlib
import http.server
import os
import pathlib
import re
import threading

from support import TIMEOUT, eventually, script
from websockets.exceptions import InvalidStatus

EXAMPLES = re.findall(r"^```python\n(.*?)^```", pathlib.Path(os.environ["TEST_GUIDE"]).read_text(), re.S | re.M)
SERVE, START_SERVER, FORWARD, LISTEN, ERRORS = EXAMPLES


@contextlib.contextmanager
def serving(node, source):
    with script(source.replace("http://localhost:8001", node.url)) as process:
        eventually(lambda: node.has_endpoint("app"))
        yield process
    eventually(lambda: not node.has_endpoint("app"))


def test_serve(node):
    with serving(node, SERVE) as process:
        assert node.fetch("app") == b'{"client":"127.0.0.1"}'
        process.terminate()
        assert process.wait(TIMEOUT) == 0


def test_start_server(node):
    with serving(node, START_SERVER) as process:
        assert node.fetch("app", "/openapi.json")
        assert process.stdout.readline().startswith("https://app.example.com")


def test_forward(node):
    with http.server.HTTPServer(("127.0.0.1", 0), http.server.SimpleHTTPRequestHandler) as service:
        threading.Thread(target=service.serve_forever, args=(0.01,), daemon=True).start()
        with serving(node, FORWARD.replace("8000", str(service.server_port))):
            assert b"Directory listing" in node.fetch("app")
        service.shutdown()


def test_listen(node):
    def echo():
        with contextlib.suppress(InvalidStatus), node.websocket("echo", "/_piko/v1/tcp/echo") as client:
            client.send(b"ping")
            return client.recv(TIMEOUT)

    with script(LISTEN):
        assert eventually(echo) == b"ping"


def test_errors(secure_node, monkeypatch):
    monkeypatch.setenv("PIKO_CONNECT_URL", secure_node.url)
    monkeypatch.setenv("PIKO_CONNECT_TLS_ROOT_CAS", str(secure_node.options["ca_file"]))
    with script(ERRORS) as process:
        assert process.communicate(timeout=TIMEOUT)[0] == "invalid_token\n"
