"""Traffic through the agent-only build and a real node."""

from support import AGENT, Case, get
from testkit import free_port


class TrafficTest(Case):
    def setUp(self):
        super().setUp()
        self.proxy, upstream = self.node()
        self.backend = self.service()
        self.connect = f"--connect.url=http://localhost:{upstream}"

    def expose(self, *flags):
        agent = self.spawn(AGENT, "agent", "http", "app", self.backend.server_port, self.connect, *flags)
        self.eventually(lambda: get(self.proxy, "/hello", {"x-piko-endpoint": "app"}) == "/hello")
        return agent

    def test_http_with_inspector_and_graceful_shutdown(self):
        inspector = free_port()
        agent = self.expose(f"--inspect.bind-addr=127.0.0.1:{inspector}")
        self.eventually(lambda: "/hello" in self.execute(AGENT, "requests", f"--url=http://127.0.0.1:{inspector}"))
        agent.terminate()
        self.assertEqual(agent.wait(60), 0)

    def test_tcp_through_agent_and_forward(self):
        local = free_port()
        self.spawn(AGENT, "agent", "tcp", "db", self.backend.server_port, self.connect)
        self.spawn(AGENT, "forward", "tcp", local, "db", f"--connect.url=http://localhost:{self.proxy}")
        path = "/" + "x" * 50_000
        self.eventually(lambda: get(local, path) == path)

    def test_doctor_reaches_the_node(self):
        self.assertIn("accepted by node", self.execute(AGENT, "doctor", "agent", self.connect))

    def test_traces_are_exported(self):
        collector = self.service()
        endpoint = f"--traces.endpoint=http://127.0.0.1:{collector.server_port}"
        self.expose(endpoint, "--traces.protocol=http", "--traces.sample-ratio=1", "--inspect.bind-addr=127.0.0.1:0")
        self.eventually(lambda: any(path == "/v1/traces" and b"/hello" in body for path, body in collector.posts))
