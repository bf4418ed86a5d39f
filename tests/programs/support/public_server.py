"""A server from `piko init` on its default ports, with certificates from Pebble, and an agent that uses its token."""

import contextlib
import json
import os
import socket
import ssl
import urllib.request
from pathlib import Path

from common import INIT_WITH_POLICIES, sh, until

NEEDS = ["pebble", "pebble-challtestsrv"]
PIP = ["pyyaml"]
PORT = 443
# The run has its own network namespace, so fixed ports are free.
ACME, MANAGEMENT, DNS = "127.0.0.1:14000", "127.0.0.1:15000", "127.0.0.1:8053"


class PublicServer:
    def __init__(self, piko, domain, processes, work):
        """Start Pebble, and add its root to the certificates that clients trust."""
        self.piko, self.domain, self.processes = piko, domain, processes
        folder = work / "pebble"
        self.acme_ca = folder / "ca.pem"
        sh([piko, "cert", "new", "api", "--host", "127.0.0.1", "--dir", folder])
        config = {
            "listenAddress": ACME,
            "managementListenAddress": MANAGEMENT,
            "certificate": "api.pem",
            "privateKey": "api-key.pem",
            "httpPort": 80,
            "tlsPort": PORT,
        }
        (folder / "pebble.json").write_text(json.dumps({"pebble": config}))
        dns_only = ["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]
        processes.start("pebble-dns", ["pebble-challtestsrv", f"-dns01={DNS}", *dns_only])
        env = os.environ | {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
        processes.start("pebble", ["pebble", "-config=pebble.json", f"-dnsserver={DNS}"], cwd=folder, env=env)
        until("Pebble serves its root", self.root)
        with Path(os.environ["SSL_CERT_FILE"]).open("ab") as trusted:
            trusted.write(self.root())

    def root(self):
        context = ssl.create_default_context(cafile=self.acme_ca)
        return urllib.request.urlopen(f"https://{MANAGEMENT}/roots/0", context=context, timeout=5).read()

    @contextlib.contextmanager
    def serving(self, module, listener, way):
        folder, agent_host = way.work / "piko", f"agents.{self.domain}"
        site = ["--domain", self.domain, "--email", "ops@example.com", "--endpoint", module.__name__]
        acme = ["--acme-directory", f"https://{ACME}/dir", "--acme-ca", self.acme_ca]
        sh([self.piko, "init", "--dir", folder, *site, *acme])
        if way.name == INIT_WITH_POLICIES:
            add_policies(folder / "server.yaml", module, way)
        connect = {"url": f"https://{agent_host}", "token_file": str(folder / "agent.token")}
        (folder / "agent.yaml").write_text(json.dumps({"listeners": [listener], "connect": connect}))
        before = len(self.processes.running)
        try:
            for role, host in (("server", agent_host), ("agent", way.host)):
                command = [self.piko, role, "--config.path", folder / f"{role}.yaml"]
                self.processes.start(f"{module.__name__}-init-{role}", command)
                wait_for_certificate(host)
            yield
        finally:
            self.processes.stop(before)


def add_policies(path, module, way):
    # Imported late, because the quick subset runs without PyPI packages.
    import yaml

    config = yaml.safe_load(path.read_text())
    if hasattr(module, "proxy_config"):
        config["proxy"] |= module.proxy_config(way)
    policy = config["proxy"].setdefault("endpoints", {}).setdefault(module.__name__, {})
    policy.setdefault("routes", []).append({"path": "/old", "redirect": "/new"})
    policy["compress"] = True
    path.write_text(yaml.safe_dump(config))


def wait_for_certificate(host):
    context = ssl.create_default_context()

    def handshake():
        with socket.create_connection((host, PORT), 5) as tcp, context.wrap_socket(tcp, server_hostname=host):
            return True

    until(f"{host} has a certificate", handshake)
