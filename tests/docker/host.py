"""A Docker engine and a Piko node in the sandbox of tests/kubernetes, with images made of this machine's programs."""

import contextlib
import re
import shlex
import shutil
import time

from testkit import sandbox
from testkit.client import request
from testkit.daemons import Daemons, check, run, wait_for
from testkit.program import ROOT, Program

PROGRAMS = "dockerd docker docker-compose podman containerd runc iptables ip nginx busybox".split()
# The node's address, which containers reach through their gateway.
NODE_IP = "10.77.0.1"
ENDPOINTS = "shop,file,File,web,slow,typo,host,guarded,named,second,tcp,sidecar,foreign,kept,new,*.churn"
GUIDE = ROOT / "docs/guides/compose.md"
NGINX = """
    user root;
    error_log stderr;
    events {}
    http {
        access_log off;
        server {
            listen 80;
            location / { return 200 $hostname; }
        }
    }
"""
# Podman keeps all its state in the sandbox, and its containers inherit the caller's limits.
PODMAN = """
    [containers]
    default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
    [network]
    network_config_dir = "/run/podman-networks"
    [engine]
    cgroup_manager = "cgroupfs"
    events_logger = "file"
    lock_type = "file"
    runtime = "runc"
"""


def guide_block(containing):
    return next(text for text in re.findall(r"```\w+\n(.*?)```", GUIDE.read_text(), re.S) if containing in text)


class Host:
    def __init__(self, scratch, program):
        self.dir, self.daemons = scratch, Daemons(scratch)
        self.socket = scratch / "docker.sock"
        self.piko = Program(program, scratch)
        run("ip", "link", "set", "lo", "up")
        run("ip", "address", "add", f"{NODE_IP}/32", "dev", "lo")
        config = self.daemons.write("containerd.toml", 'disabled_plugins = ["opt", "cri"]\n')
        self.daemons.start("containerd", *sandbox.without_memory_cgroup("containerd", f"--config={config}"))
        self.start_engine()
        self.import_images(program)
        self.start_node(program)

    def start_engine(self, live_restore=False):
        config = {
            "hosts": [f"unix://{self.socket}"],
            "containerd": "/run/containerd/containerd.sock",
            "deprecated-key-path": f"{self.dir}/key.json",
            "live-restore": live_restore,
        }
        command = ["dockerd", f"--config-file={self.daemons.write('daemon.json', config)}"]
        self.daemons.start("dockerd", *sandbox.without_memory_cgroup(*command))
        wait_for("the engine", lambda: self.daemons.ensure_running() or self.docker("ps"))

    def stop_engine(self):
        engine = self.daemons.running.pop("dockerd")
        engine.terminate()
        engine.wait()

    @contextlib.contextmanager
    def podman(self):
        """Makes Podman the engine, and yields its own client."""
        self.docker("save", f"--output={self.dir}/nginx.tar", "nginx:stable")
        config = f"CONTAINERS_CONF={self.daemons.write('containers.conf', PODMAN)}"
        command = sandbox.without_memory_cgroup("env", config, "STORAGE_DRIVER=vfs", "podman")
        previous, self.socket = self.socket, self.dir / "podman.sock"
        self.daemons.start("podman", *command, "system", "service", "--time=0", f"unix://{self.socket}")
        wait_for("Podman", lambda: self.daemons.ensure_running() or self.docker("ps"))
        self.docker("load", f"--input={self.dir}/nginx.tar")
        yield lambda *arguments: run(*command, f"--url=unix://{self.socket}", *arguments)
        self.daemons.running.pop("podman").terminate()
        self.socket = previous

    def docker(self, *arguments, **options):
        return run("docker", f"--host=unix://{self.socket}", *arguments, **options).strip()

    def shell(self, script):
        """Runs commands of the guide, with Compose as a program of its own and with this engine's socket."""
        script = script.replace("docker compose", f"docker-compose --host=unix://{self.socket} --project-name=app")
        return run("bash", "-euc", script.replace("/var/run/docker.sock", str(self.socket)), cwd=self.dir)

    def import_images(self, program):
        agent, nginx = self.dir / "agent-image", self.dir / "nginx-image"
        run(ROOT / "tools/split", program, self.dir / "bin/piko")
        run(ROOT / "tools/rootfs", "--agent", self.dir / "bin/piko", agent)
        self.import_image(agent, "piko-agent:latest", "USER 65534:65534", 'ENTRYPOINT ["/bin/piko"]')
        run(ROOT / "tools/rootfs", "--agent", shutil.which("nginx"), nginx)
        (nginx / "bin/piko").rename(nginx / "bin/nginx")
        shutil.copy(shutil.which("busybox"), nginx / "bin")
        (nginx / "bin/sh").symlink_to("busybox")
        for path in ("run", "var/lib/nginx"):
            (nginx / path).mkdir(parents=True)
        for path, text in [("nginx/nginx.conf", NGINX), ("passwd", "root:x:0:0::/:/\n"), ("group", "root:x:0:\n")]:
            self.daemons.write(nginx / "etc" / path, text)
        command = 'CMD ["/bin/nginx", "-e", "stderr", "-g", "daemon off;"]'
        self.import_image(nginx, "nginx:stable", command, "EXPOSE 80")
        # As in the official image. `import` cannot set it.
        container = self.docker("create", "--stop-signal=SIGQUIT", "nginx:stable")
        self.docker("commit", container, "nginx:stable")
        self.docker("rm", container)

    def import_image(self, rootfs, name, *changes):
        flags = shlex.join(f"--change={change}" for change in changes)
        self.shell(f"tar -C {rootfs} -c . | docker --host=unix://{self.socket} import {flags} - {name}")
        shutil.rmtree(rootfs)

    def start_node(self, program):
        self.piko.output("token", "key", "agents.key")
        grants = [f"--endpoints={ENDPOINTS}", "--hosts=*.example.org", "--ports=15000-15009"]
        self.piko.output("token", "new", "--key-file=agents.key", *grants, "--out=agent.token")
        config = {
            "proxy": {"domains": ["tunnel.example.com"], "ports": {"range": "15000-15009"}, "endpoint_grace": "0s"},
            "upstream": {"auth": {"hmac_secret_key": (self.dir / "agents.key").read_text().strip()}},
            "cluster": {"gossip": {"bind_addr": "127.0.0.1:8003"}},
        }
        self.daemons.start("node", program, "server", f"--config.path={self.daemons.write('node.yaml', config)}")
        wait_for("the node", lambda: self.daemons.ensure_running() or request("127.0.0.1:8002", "GET", "/ready"))

    def start(self, name, *flags, command=(), **labels):
        """Runs a container whose responses are its name."""
        flags += tuple(f"--label=piko.{key}={value}" for key, value in labels.items())
        self.docker("run", "--detach", f"--name={name}", f"--hostname={name}", *flags, "nginx:stable", *command)

    def response(self, endpoint, method="GET", **headers):
        host = endpoint if endpoint.endswith(".org") else f"{endpoint}.tunnel.example.com"
        return request(f"{NODE_IP}:8000", method, "/", {"host": host} | headers)

    def get(self, endpoint, method="GET"):
        response = self.response(endpoint, method)
        check(response.status == 200, f"{endpoint}: {response.status} {response.body}")
        return response.body.decode()

    def wait_for_replicas(self, endpoint, count):
        """Waits until that many containers take turns, and returns their names."""

        def balanced():
            names = [self.get(endpoint) for _ in range(4 * count)]
            return all(names.count(name) == 4 for name in names) and set(names)

        return wait_for(f"{count} replicas of {endpoint}", balanced, 0.05)

    def is_absent(self, endpoint):
        return self.response(endpoint).headers["x-piko-error"] in ("no_upstream", "endpoint_unknown")

    def is_closed(self, endpoint):
        return self.response(endpoint).headers["x-piko-error"] == "no_backend"

    def time_to_serve(self, endpoint):
        began = time.monotonic()
        wait_for(endpoint, lambda: self.get(endpoint), 0.01)
        return time.monotonic() - began
