"""The binary, and the commands that need no node."""

import os

from support import AGENT, PIKO, ROOT, Case

AGENT_ONLY = "this build of piko has only the agent"


class CommandsTest(Case):
    def test_binary_is_small_and_static(self):
        self.assertLessEqual(os.path.getsize(AGENT), 14 << 20)
        headers = self.execute("readelf", "--program-headers", "--dynamic", AGENT, env=os.environ)
        self.assertIn("LOAD", headers)
        self.assertNotIn("INTERP", headers)
        self.assertNotIn("NEEDED", headers)

    def test_version_is_that_of_the_full_build(self):
        self.assertEqual(self.execute(AGENT, "--version"), self.execute(PIKO, "--version"))

    def test_help_and_completions_offer_no_server_command(self):
        usage = self.execute(AGENT, "--help")
        self.assertIn("agent-only build", usage)
        self.assertIn("\n  forward ", usage)
        for text in ["\n  server ", "piko server", "Operate:"]:
            self.assertNotIn(text, usage)
        self.assertNotIn("piko doctor server", self.execute(AGENT, "doctor", "--help"))
        completions = self.execute(AGENT, "completions", "bash")
        self.assertIn("piko,forward)", completions)
        self.assertNotIn("piko,server)", completions)

    def test_every_missing_command_explains_itself(self):
        self.execute(AGENT, "man", "small")
        self.execute(PIKO, "man", "full")
        small, full = ({page.stem for page in (self.dir / name).iterdir()} for name in ("small", "full"))
        self.assertLess(small, full)
        missing = [page.split("-")[1:] for page in sorted(full - small)]
        for words in [*missing, ["bench"], ["help", "server"], ["server", "--help"]]:
            with self.subTest(words):
                self.assertRegex(self.execute(AGENT, *words, code=2), f"{AGENT_ONLY}.*cargo install")

    def test_server_configuration_is_refused(self):
        server = self.write("server.yaml", "proxy: {bind_addr: ':8000'}")
        for words in [
            ["config", "check", server],
            ["config", "print", "server"],
            ["config", "schema", "server"],
            ["agent", "start", "--config.path", server],
            ["forward", "start", "--config.path", server],
            ["doctor", "agent", "--config.path", server],
            ["service", "install", "server", "--print"],
            ["service", "install", "agent", "--config.path", server, "--unit-dir", "."],
            ["migrate", server],
            ["migrate", self.write("frps.toml", "bindPort = 7000\nvhostHTTPPort = 80\n")],
        ]:
            with self.subTest(words):
                self.assertIn(AGENT_ONLY, self.execute(AGENT, *words, code=78))

    def test_a_file_of_no_evident_kind_is_an_agents(self):
        output = self.execute(AGENT, "config", "check", self.write("broken.yaml", "listeners: ["), code=78)
        self.assertIn("broken.yaml:", output)
        self.assertNotIn(AGENT_ONLY, output)
        defaults = self.execute(AGENT, "config", "print").split("listeners: []\n")[1]
        self.assertIn(defaults, (ROOT / "config/agent.yaml").read_text())

    def test_tools_match_the_full_build(self):
        agent = self.write("agent.yaml", "listeners: [{endpoint_id: app, addr: '4000'}]")
        forward = self.write("forward.yaml", "ports: [{endpoint_id: app, addr: '4000'}]")
        frpc = 'serverAddr = "localhost"\n[[proxies]]\nname = "db"\ntype = "tcp"\nlocalPort = 5432\nremotePort = 6000\n'
        self.execute(PIKO, "token", "key", "key")
        self.execute(PIKO, "token", "new", "--key-file", "key", "--endpoints", "app", "--out", "token")
        for words in [
            ["config", "check", agent],
            ["config", "check", forward],
            ["config", "print", "forward"],
            ["config", "print", "--effective", "agent", "--", "--config.path", agent],
            ["config", "schema", "agent"],
            ["migrate", agent],
            ["migrate", self.write("frpc.toml", frpc)],
            ["token", "show", "token"],
        ]:
            with self.subTest(words):
                self.assertEqual(self.execute(AGENT, *words), self.execute(PIKO, *words))

    def test_service_unit_runs_this_binary(self):
        agent = self.write("agent.yaml", "listeners: [{endpoint_id: app, addr: '4000'}]")
        self.execute(AGENT, "service", "install", "agent", "--config.path", agent, "--unit-dir", ".")
        self.assertIn(f"ExecStart={os.path.realpath(AGENT)} agent ", (self.dir / "piko-agent.service").read_text())
