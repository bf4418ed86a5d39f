"""Pebble, the ACME test server, on the Kubernetes node. Only one can run in a cluster."""

import ssl
import urllib.request

from cluster import NODE_IP
from testkit.daemons import wait_for

API, MANAGEMENT, DNS = f"{NODE_IP}:14000", f"{NODE_IP}:15000", "127.0.0.1:8053"


class Pebble:
    def __init__(self, piko):
        """Creates the API's certificate, and a ConfigMap with its CA."""
        self.daemons, self.certs = piko.cluster.daemons, piko.dir / "certs"
        piko.piko.output("cert", "new", "api", f"--host={NODE_IP}")
        piko.kubectl("create", "configmap", "pebble", "--from-file=certs/ca.pem")

    def values(self):
        """The chart's values for this certificate authority."""
        acme = {"directory": f"https://{API}/dir", "tls": {"root_cas": "/pebble/ca.pem"}}
        server = {
            "config": {"proxy": {"acme": acme}},
            "extraVolumes": [{"name": "pebble", "configMap": {"name": "pebble"}}],
            "extraVolumeMounts": [{"name": "pebble", "mountPath": "/pebble"}],
        }
        return {"server": server}

    def start(self, address):
        """Validates every name at `address`. Returns a TLS context that trusts the issued certificates."""
        unused = ["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]
        self.daemons.start("pebble-dns", "pebble-challtestsrv", f"-dns01={DNS}", f"-defaultIPv4={address}", *unused)
        config = {
            "listenAddress": API,
            "managementListenAddress": MANAGEMENT,
            "certificate": str(self.certs / "api.pem"),
            "privateKey": str(self.certs / "api-key.pem"),
            "httpPort": 80,
            "tlsPort": 443,
        }
        file = self.daemons.write("pebble.json", {"pebble": config})
        variables = ["PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"]
        self.daemons.start("pebble", "env", *variables, "pebble", f"-config={file}", f"-dnsserver={DNS}")
        return ssl.create_default_context(cadata=wait_for("Pebble", self.root))

    def root(self):
        context = ssl.create_default_context(cafile=self.certs / "ca.pem")
        with urllib.request.urlopen(f"https://{MANAGEMENT}/roots/0", timeout=30, context=context) as response:
            return response.read().decode()

    def issued(self):
        return self.daemons.log("pebble").count("Issued certificate serial")
