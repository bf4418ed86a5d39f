"""A node with default limits, and the requests that the jobs send to it."""

import contextlib
import http.client
import json
import queue
import re

from harness import PluginNode, equal

from .services import BLOCK, streaming_service

BODY = json.dumps({"text": "x" * 60_000}).encode()
ABORTED = (http.client.IncompleteRead, ConnectionError)


class Client:
    def __init__(self, node, service):
        self.node, self.service = node, service
        self.last_failure = None

    def connect(self, source="127.0.0.1", port=None):
        port = port or self.node.proxy_port
        return contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, 120, (source, 0)))

    @contextlib.contextmanager
    def get(self, path, transform, headers=None, **options):
        headers = {"x-piko-endpoint": "app", "x-transform": transform, **(headers or {})}
        with self.connect(**options) as connection:
            connection.request("GET", path, headers=headers)
            yield connection.getresponse()

    def post(self, count, body=BODY, **options):
        """Send bodies that the plugin parses and echoes, and return the number of failures."""
        failures = 0
        with self.connect(**options) as connection:
            for _ in range(count):
                connection.request("POST", "/", body, {"x-piko-endpoint": "app"})
                response = connection.getresponse()
                if (received := response.read()) != body:
                    failures += 1
                    self.last_failure = f"{response.status} {received[:200]}; by cause: {self.failure_causes()}"
        return failures

    def failure_causes(self):
        text = self.node.send("/metrics", port=self.node.admin_port)[1]
        return dict(re.findall(r'(?m)^piko_plugin_failures_total\S*cause="(\w+)"\S* ([1-9]\d*)$', text))

    def metric(self, name):
        text = self.node.send("/metrics", port=self.node.admin_port)[1]
        values = re.findall(rf"(?m)^piko_plugin_{name}\S* (\S+)$", text)
        assert values, f"no metric {name}"
        return sum(map(float, values))

    def converse(self, transform, chunks):
        """Yield the output for each chunk, and for the end. Waiting for each keeps the chunks apart."""
        script = self.service.script = queue.SimpleQueue()
        script.put(chunks[0])
        with self.get("/script", transform) as response:
            equal(response.status, 200)
            for following in [*chunks[1:], None]:
                output = b""
                # The probes acknowledge each chunk with a NUL.
                while not output.endswith(b"\0"):
                    part = response.read1()
                    assert part, "the body ended early"
                    output += part
                yield output.replace(b"\0", b"")
                script.put(following)
            yield response.read().replace(b"\0", b"")

    def check_ordinary_requests(self, count=50):
        """Act as another client: first behind the same address, then with its own."""
        for source in ("127.0.0.1", "127.0.0.2"):
            failures = self.post(count, source=source)
            assert not failures, f"{failures} of {count} bodies from {source} failed"
            for _ in range(10):
                with self.get("/blocks/2", "guide", source=source) as response:
                    equal(response.read(), 2 * BLOCK.upper())


@contextlib.contextmanager
def start(component, port=None, timeout=None, **keys):
    with streaming_service() as service:
        node = PluginNode(port or service.server_port, path=str(component), timeout=timeout, **keys)
        with node.running():
            yield Client(node, service)
