"""A node with one plugin, and assertions, for the tests of the SDKs."""

import contextlib
import http.client
import json
import os
import sys
from pathlib import Path

from testkit import free_port, spawn, wait_for

ROOT = Path(__file__).resolve().parents[2]
PIKO = Path(os.environ.get("PIKO", ROOT / "bin/piko")).resolve()


def equal(actual, expected):
    assert actual == expected, f"expected {expected!r:.200}, got {actual!r:.200}"


class Node(contextlib.ExitStack):
    """A node that runs hello.wasm, and an agent that serves `app`."""

    def __init__(self, service, proxy=None, **keys):
        super().__init__()
        self.service = service
        self.proxy, self.upstream, self.admin, self.forward = (free_port() for _ in range(4))
        plugin = {"name": "hello", "path": "hello.wasm", "timeout": "1s", **keys}
        # None selects the default.
        plugin = {key: value for key, value in plugin.items() if value is not None}
        plugin["backends"] = {"users": {"url": f"http://127.0.0.1:{service}"}}
        config = {name: {"bind_addr": f"127.0.0.1:{getattr(self, name)}"} for name in ("proxy", "upstream", "admin")}
        config["proxy"] |= proxy or {}
        config["cluster"] = {name: {"bind_addr": "127.0.0.1:0"} for name in ("gossip", "peer")}
        Path("server.yaml").write_text(json.dumps(config | {"plugins": [plugin]}))
        Path("piko.log").write_text("")

    @contextlib.contextmanager
    def running(self):
        with self:
            try:
                node = self.server = self.start("server", "--config.path=server.yaml")
                wait_for("the node", lambda: node.poll() or self.send("/ready", port=self.admin)[0] == 200, timeout=600)
                equal(node.poll(), None)
                self.agent("http", "app")
                wait_for("the agent", lambda: self.send("/")[0] == 200)
                yield self
            except BaseException:
                print(Path("piko.log").read_text()[-4000:], file=sys.stderr)
                raise

    def start(self, *args):
        return spawn(self, "piko.log", PIKO, *args)

    def agent(self, protocol, endpoint):
        self.start("agent", protocol, endpoint, str(self.service), f"--connect.url=http://127.0.0.1:{self.upstream}")

    def send(self, path, headers=None, body=None, port=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port or self.proxy, timeout=60)) as client:
            client.request("POST" if body else "GET", path, body, {"x-piko-endpoint": "app", **(headers or {})})
            response = client.getresponse()
            return response.status, response.read().decode(), response.headers

    def json(self, *args, **kwargs):
        status, body, _ = self.send(*args, **kwargs)
        equal(status, 200)
        return json.loads(body)

    def logs(self, text):
        wait_for(f"{text!r} in the log", lambda: text in Path("piko.log").read_text())
