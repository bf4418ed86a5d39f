"""The image, unpacked and run in a chroot as its configuration says, so that no container engine is needed."""

import json
import os
import shutil
import socketserver
import stat
import struct
import tarfile
import unittest

from support import AGENT, PIKO, ROOT, Case, get

NAME = "node.piko.test"


class NameServer(socketserver.BaseRequestHandler):
    """Resolves every name to 127.0.0.1 (RFC 1035, section 4.1)."""

    def handle(self):
        query, sock = self.request
        question = query[12 : query.index(0, 12) + 5]
        is_a = question[-4:-2] == b"\0\1"
        answer = struct.pack("!HHHIH4B", 0xC00C, 1, 1, 60, 4, 127, 0, 0, 1) if is_a else b""
        header = query[:2] + struct.pack("!5H", 0x8180, 1, is_a, 0, 0)
        sock.sendto(header + question + answer, self.client_address)


@unittest.skipUnless("ISOLATED" in os.environ, "needs root")
class ImageTest(Case):
    def setUp(self):
        super().setUp()
        self.root = self.dir / "root"
        env = os.environ | {"PIKO_COMPRESSION": "1"}
        self.execute(ROOT / "tools/rootfs", "--agent", AGENT, self.dir / "files", env=env)
        dockerfile = ROOT / "deploy/Dockerfile.agent"
        self.execute(ROOT / "tools/oci", "files", "image.tar", "piko-agent:test", dockerfile, env=env)
        with tarfile.open(self.dir / "image.tar") as image:
            (manifest,) = json.load(image.extractfile("manifest.json"))
            self.config = json.load(image.extractfile(manifest["Config"]))["config"]
            (layer,) = manifest["Layers"]
            with tarfile.open(fileobj=image.extractfile(layer)) as files:
                self.executables = [file.name for file in files if file.isfile() and file.mode & 0o111]
                files.extraction_filter = getattr(tarfile, "fully_trusted_filter", None)
                files.extractall(self.root)
        self.entrypoint = [shutil.which("chroot"), f"--userspec={self.config['User']}", self.root]
        self.entrypoint += self.config["Entrypoint"]
        self.env = dict(variable.split("=", 1) for variable in self.config["Env"])

    def test_image_has_only_the_binary(self):
        self.assertEqual(self.executables, ["bin/piko"])
        self.assertEqual(self.config["User"], "65534:65534")
        self.assertNotIn("Healthcheck", self.config)
        self.assertEqual(list(self.root.rglob("*.wasm")), [])
        self.assertEqual(self.execute(*self.entrypoint, "--version"), self.execute(PIKO, "--version"))

    def test_resolves_names_and_trusts_the_bundled_roots(self):
        self.serve(socketserver.UDPServer(("127.0.0.1", 53), NameServer))
        # A container engine provides the devices, resolv.conf and hosts.
        (self.root / "dev").mkdir()
        for name, minor in [("random", 8), ("urandom", 9)]:
            os.mknod(self.root / "dev" / name, stat.S_IFCHR | 0o444, os.makedev(1, minor))
        (self.root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        # Lookups would stop at the missing module if the binary followed this file.
        (self.root / "etc/nsswitch.conf").write_text("hosts: myhostname [UNAVAIL=return] files dns\n")
        self.execute(PIKO, "cert", "new", "node", "--host", NAME)
        proxy, upstream = self.node("--upstream.tls.cert=certs/node.pem", "--upstream.tls.key=certs/node-key.pem")
        connect = f"--connect.url=https://{NAME}:{upstream}"

        report = self.execute(*self.entrypoint, "doctor", "agent", connect, code=1)
        self.assertIn(f"dns {NAME}: 127.0.0.1", report)
        self.assertRegex(report, "PROBLEM +tunnel by upgrade: .*certificate")

        roots = self.root / "etc/ssl/certs/ca-certificates.crt"
        self.assertGreater(roots.read_text().count("BEGIN CERTIFICATE"), 50)
        roots.write_text(roots.read_text() + (self.dir / "certs/ca.pem").read_text())
        self.spawn(*self.entrypoint, "agent", "http", "app", f"localhost:{self.service().server_port}", connect)
        self.eventually(lambda: get(proxy, "/hello", {"x-piko-endpoint": "app"}) == "/hello")
