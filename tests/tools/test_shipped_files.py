"""What the example configurations and the manual's container commands trust and publish."""

import re
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class ShippedFilesTest(unittest.TestCase):
    def test_every_node_configuration_states_its_trusted_proxies(self) -> None:
        examples = [path for path in ROOT.glob("config/examples/*.yaml") if not path.name.startswith("agent")]
        for path in [*examples, ROOT / "docs/demo/config/piko.yaml", ROOT / "deploy/debian/server.yaml"]:
            with self.subTest(path.name):
                self.assertRegex(path.read_text(), r"(?m)^  trusted_proxies: ")

    def test_the_single_node_requires_tokens_from_agents(self) -> None:
        text = (ROOT / "config/examples/single-node.yaml").read_text()
        self.assertRegex(text, r"(?m)^upstream:\n(  .*\n)*  auth:\n")

    def test_the_demo_publishes_only_on_loopback(self) -> None:
        text = (ROOT / "docs/demo/docker-compose.yaml").read_text()
        ports = "".join(re.findall(r"ports:\n((?: +- .*\n)+)", text)).splitlines()
        self.assertTrue(ports)
        for port in ports:
            self.assertIn('- "127.0.0.1:', port)

    def test_every_node_in_a_container_states_its_trusted_proxies(self) -> None:
        commands = []
        for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]:
            commands += re.findall(r"docker run .* server\b.*", page.read_text().replace("\\\n", ""))
        self.assertTrue(commands)
        for command in commands:
            self.assertIn("--proxy.trusted-proxies", command)
