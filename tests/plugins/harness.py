"""A node with one plugin, and assertions, for the tests of the SDKs."""

import contextlib
import http.client
import json
import os
import sys
from pathlib import Path

from testkit import wait_for
from testkit.node import Node

ROOT = Path(__file__).resolve().parents[2]
PIKO = Path(os.environ.get("PIKO", ROOT / "bin/piko")).resolve()


def equal(actual, expected):
    assert actual == expected, f"expected {expected!r:.200}, got {actual!r:.200}"


class PluginNode(Node):
    """A node that runs hello.wasm, and an agent that serves `app`."""

    def __init__(self, service, proxy=None, **keys):
        super().__init__(contextlib.ExitStack(), PIKO)
        self.service = service
        plugin = {"name": "hello", "path": "hello.wasm", "timeout": "1s", **keys}
        # None selects the default.
        plugin = {key: value for key, value in plugin.items() if value is not None}
        plugin["backends"] = {"users": {"url": f"http://127.0.0.1:{service}"}}
        self.config = {"proxy": proxy or {}, "plugins": [plugin]}
        self.log.write_text("")

    @contextlib.contextmanager
    def running(self):
        with self.stack:
            try:
                self.start(self.config)
                self.listen("http", "app")
                wait_for("the agent", lambda: self.send("/")[0] == 200)
                yield self
            except BaseException:
                print(self.log.read_text()[-4000:], file=sys.stderr)
                raise

    def listen(self, protocol, endpoint):
        self.agent(protocol, endpoint, self.service)

    def send(self, path, headers=None, body=None, port=None):
        port = port or self.proxy_port
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as client:
            client.request("POST" if body else "GET", path, body, {"x-piko-endpoint": "app", **(headers or {})})
            response = client.getresponse()
            return response.status, response.read().decode(), response.headers

    def json(self, *args, **kwargs):
        status, body, _ = self.send(*args, **kwargs)
        equal(status, 200)
        return json.loads(body)

    def logs(self, text):
        wait_for(f"{text!r} in the log", lambda: text in self.log.read_text())
