"""A Kubernetes cluster of one node that runs real pods. It needs the sandbox, and knows nothing about Piko."""

import contextlib
import json
import os
import secrets
import shutil
import socket
import ssl
import urllib.request

from dns import ClusterDns
from testkit import sandbox
from testkit.daemons import TIMEOUT, Daemons, run, wait_for
from testkit.program import ROOT

CNI_PLUGINS = "/usr/lib/cni"
PROGRAMS = [
    *"etcd kube-apiserver kube-controller-manager kube-scheduler kubelet kube-proxy kubectl helm coredns".split(),
    *"containerd ctr runc busybox iptables ip openssl".split(),
    f"{CNI_PLUGINS}/ptp",
]
# Pods reach the API server, DNS and the tests' own servers here.
NODE_IP = "10.77.0.1"
API = f"https://{NODE_IP}:6443"
POD_NETWORK = "10.88.0.0/16"
SERVICE_NETWORK = "10.96.0.0/20"
PAUSE_IMAGE = "docker.io/library/pause:test"


class Cluster:
    def __init__(self, scratch):
        self.scratch = scratch
        self.daemons = Daemons(scratch)
        self.token = secrets.token_hex(16)
        self.api_ca = scratch / "apiserver/apiserver.crt"
        self.admin = self.kubeconfig("default")
        self.start_network()
        self.start_containerd()
        self.start_control_plane()
        self.import_pause_image()
        self.start_node()
        self.dns = ClusterDns(self.daemons, NODE_IP, self.admin)
        # Its taint is removed once it is ready.
        self.wait_for("the node", lambda: "taints" not in self.get("/api/v1/nodes/node")["spec"])

    def kubeconfig(self, namespace):
        """Writes an administrator's kubeconfig whose default is `namespace`."""
        server = {"server": API, "certificate-authority": str(self.api_ca)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": namespace}}],
            "current-context": "test",
        }
        path = self.daemons.write(f"kubeconfig/{namespace}", config)
        path.chmod(0o600)
        return path

    def get(self, path, post=None):
        """Reads from the API, or creates `post`. Polling with kubectl would use more CPU than the cluster."""
        context = ssl.create_default_context(cafile=self.api_ca)
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/json"}
        request = urllib.request.Request(API + path, post and json.dumps(post).encode(), headers)
        with urllib.request.urlopen(request, timeout=TIMEOUT, context=context) as response:
            return json.load(response)

    def import_image(self, rootfs, name, *dockerfile):
        archive = rootfs.with_suffix(".tar")
        run(ROOT / "tools/oci", rootfs, archive, name, *dockerfile, env=os.environ | {"PIKO_COMPRESSION": "0"})
        self.wait_for("containerd", lambda: run("ctr", "version"))
        run("ctr", "--namespace=k8s.io", "images", "import", archive)
        archive.unlink()
        shutil.rmtree(rootfs)

    def wait_for(self, what, probe):
        return wait_for(what, lambda: self.daemons.ensure_running() or probe())

    def start_network(self):
        socket.sethostname("node")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "node0", "up", "type", "bridge")
        run("ip", "address", "add", f"{NODE_IP}/24", "dev", "node0")
        # The bridge has no ports. The route only lets a connection to a cluster IP reach kube-proxy's rules.
        run("ip", "route", "add", "default", "dev", "node0")

    def start_control_plane(self):
        key = self.scratch / "service-accounts.key"
        run("openssl", "genrsa", "-out", key, "2048")
        tokens = self.daemons.write("tokens.csv", f'{self.token},admin,1,"system:masters"\n')
        self.daemons.start("etcd", "etcd", f"--data-dir={self.scratch}/etcd", "--unsafe-no-fsync")
        self.daemons.start(
            "kube-apiserver",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--cert-dir={self.api_ca.parent}",
            f"--advertise-address={NODE_IP}",
            f"--service-cluster-ip-range={SERVICE_NETWORK}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            "--kubelet-preferred-address-types=InternalIP",
        )
        self.wait_for("the API server", lambda: self.get("/api/v1/namespaces/default"))
        common = [f"--kubeconfig={self.admin}", "--leader-elect=false", "--secure-port=0"]
        self.daemons.start("kube-scheduler", "kube-scheduler", *common)
        self.daemons.start(
            "kube-controller-manager",
            "kube-controller-manager",
            *common,
            f"--service-account-private-key-file={key}",
            f"--root-ca-file={self.api_ca}",
            f"--flex-volume-plugin-dir={self.scratch}/volume-plugins",
        )

    @contextlib.contextmanager
    def api_server_stopped(self):
        process = self.daemons.running.pop("kube-apiserver")
        process.kill()
        process.wait()
        try:
            yield
        finally:
            self.daemons.start("kube-apiserver", *process.args)
            ready = ["kubectl", f"--kubeconfig={self.admin}", "get", "--raw=/readyz"]
            self.wait_for("the API server", lambda: run(*ready))

    def start_containerd(self):
        # All pods share this group. With the default weight, they would get less CPU than one thread of the API server.
        pods = sandbox.hierarchy("cpu") / "k8s.io"
        pods.mkdir()
        (pods / "cpu.shares").write_text(str(16 * 1024))
        # Unlike a bridge, ptp needs no netfilter setting of the machine.
        ipam = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": ipam}]}
        cni = self.daemons.write("cni/pods.conflist", network)
        config = f"""
            version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            disable_apparmor = true
            restrict_oom_score_adj = true
            cni = {{ bin_dir = "{CNI_PLUGINS}", conf_dir = "{cni.parent}" }}
        """
        command = ["containerd", f"--config={self.daemons.write('containerd.toml', config)}"]
        self.daemons.start("containerd", *sandbox.without_memory_cgroup(*command))

    def import_pause_image(self):
        rootfs = self.scratch / "pause"
        rootfs.mkdir()
        shutil.copy(shutil.which("busybox"), rootfs)
        entrypoint = json.dumps(["/busybox", "sleep", "2147483647"])
        dockerfile = self.daemons.write("Dockerfile.pause", f"FROM scratch\nENTRYPOINT {entrypoint}\n")
        self.import_image(rootfs, PAUSE_IMAGE, dockerfile)

    def start_node(self):
        config = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [NODE_IP],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "volumePluginDir": f"{self.scratch}/volume-plugins",
            # Leave the machine's settings and control groups alone.
            "protectKernelDefaults": True,
            "oomScoreAdj": 0,
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "failSwapOn": False,
            # The machine's disk may be nearly full, and an image cannot be pulled again.
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "0%"},
            # Without cgroupsPerQOS, its code panics after a forced deletion.
            "featureGates": {"InPlacePodVerticalScaling": False},
        }
        admin = f"--kubeconfig={self.admin}"
        file = self.daemons.write("kubelet.json", config)
        self.daemons.start("kubelet", "kubelet", admin, f"--config={file}", f"--node-ip={NODE_IP}")
        self.daemons.start(
            "kube-proxy",
            "kube-proxy",
            admin,
            f"--cluster-cidr={POD_NETWORK}",
            "--conntrack-max-per-core=0",
            "--conntrack-tcp-timeout-established=0",
            "--conntrack-tcp-timeout-close-wait=0",
            "--oom-score-adj=0",
        )
