"""The cluster's DNS: CoreDNS as kubeadm configures it, with names that can be made to fail."""

import contextlib
import signal
import socket
import struct
import threading

from testkit.daemons import wait_for

SERVFAIL = 2


class ClusterDns:
    def __init__(self, daemons, address, kubeconfig):
        self.daemons, self.address, self.kubeconfig = daemons, address, kubeconfig
        self.failing = set()
        self.lock = threading.Lock()
        self.process = daemons.start("coredns", "coredns", f"-conf={self.write_corefile()}")
        wait_for("CoreDNS", lambda: self.response_code("kubernetes.default.svc.cluster.local") == 0)

    def write_corefile(self):
        # The cache matters: outdated and negative responses are what a starting pod must cope with.
        kubernetes = f"kubernetes cluster.local {{\nkubeconfig {self.kubeconfig} test\nttl 30\n}}"
        zones = {"cluster.local": f"{kubernetes}\ncache 30\nloadbalance"}
        for zone, code in {".": "NXDOMAIN", **dict.fromkeys(self.failing, "SERVFAIL")}.items():
            zones[zone] = f"template ANY ANY {{\nrcode {code}\n}}"
        blocks = (f"{zone}:53 {{\nbind {self.address}\n{plugins}\n}}\n" for zone, plugins in zones.items())
        return self.daemons.write("Corefile", "".join(blocks))

    def response_code(self, name):
        """Queries an address (RFC 1035, section 4.1). The response enters the cache."""
        labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(2)
            client.sendto(struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + labels + b"\0\0\1\0\1", (self.address, 53))
            return client.recv(4096)[3] & 0xF

    @contextlib.contextmanager
    def outage(self, zone):
        """Responds with SERVFAIL for `zone` and the names below it."""
        self.set_failing(zone, True)
        try:
            yield
        finally:
            self.set_failing(zone, False)

    def set_failing(self, zone, fails):
        with self.lock:
            (self.failing.add if fails else self.failing.remove)(zone)
            self.write_corefile()
            self.process.send_signal(signal.SIGUSR1)
            wait_for("CoreDNS to reload", lambda: (self.response_code(zone) == SERVFAIL) == fails)
