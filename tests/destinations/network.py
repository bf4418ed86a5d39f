"""A vendor with two nodes, and two customers that each have 10.1.0.0/24. Importing it starts them."""

import atexit
import glob
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from testkit import wait_for

PIKO = os.environ["PIKO"]
ROOT = Path(__file__).resolve().parents[2]
WORK = Path(tempfile.mkdtemp(prefix="piko-destinations-"))
#: The proxy port of each node. Agents connect to the first only.
NODES = {"one node": 8000, "two nodes": 8100}
HOSTS = "127.0.0.1 localhost\n::1 localhost\n10.1.0.5 db.corp.example\n10.1.0.6 wiki.corp.example\n"
ENV = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
eventually = partial(wait_for, interval=0.1, timeout=30, ignore=(AssertionError, OSError))


def sh(command, check=True, **options):
    """Returns the output of a shell command, with its errors."""
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(command, shell=True, cwd=WORK, env=ENV, text=True, timeout=120, **streams, **options)
    assert done.returncode == 0 or not check, f"{command}: {done.stdout}"
    return done.stdout.strip()


def start(name, command):
    with (WORK / f"{name}.log").open("a") as log:
        return subprocess.Popen(
            shlex.split(command), cwd=WORK, env=ENV, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )


def log(name):
    return (WORK / f"{name}.log").read_text()


def admin(command):
    return sh(f"{PIKO} {command} --token-file admin.token")


def token(name, flags):
    sh(f"{PIKO} token new {flags} --out {name}.token")
    return (WORK / f"{name}.token").read_text().strip()


def start_node(index, proxy):
    ports = {
        name: {"bind_addr": f":{proxy + i}"} for i, name in enumerate(("proxy", "upstream", "admin", "gossip", "peer"))
    }
    for port, key in (("proxy", "clients"), ("upstream", "agents"), ("admin", "admin")):
        ports[port]["auth"] = {"hmac_secret_key": (WORK / f"{key}.key").read_text().strip()}
    ports["proxy"] |= {
        "port_hosts": True,
        "endpoints": {"box": {"access": {"any_of": [{"ips": ["127.0.0.1", "::1"]}]}}},
    }
    cluster = {name: {"bind_addr": "127.0.0.1" + ports.pop(name)["bind_addr"]} for name in ("gossip", "peer")}
    cluster |= {"secret_file": "cluster.key", "join": ["127.0.0.1:8003"][:index]}
    (WORK / f"node-{index}.yaml").write_text(json.dumps(ports | {"cluster": cluster}))
    start(f"node-{index}", f"{PIKO} server --config.path node-{index}.yaml")
    eventually(
        "the node is ready",
        lambda: sh(f'curl -fw 1 -H "Authorization: Bearer $(cat admin.token)" localhost:{proxy + 2}/ready'),
    )


class Customer:
    """A network with a web server, OpenSSH and PostgreSQL, which say whose they are, and an agent."""

    def __init__(self, name, index):
        self.name, self.dir, self.inside = name, WORK / name, f"ip netns exec {name}"
        self.hosts = self.dir / "hosts"
        self.dir.mkdir()
        sh(f"""set -e; ip netns add {name}; ip link add {name} type veth peer name eth0 netns {name}
            ip addr add 192.0.2.{4 * index + 1}/30 dev {name}; ip link set {name} up
            ip -n {name} addr add 192.0.2.{4 * index + 2}/30 dev eth0; ip -n {name} link set eth0 up
            ip -n {name} link set lo up; ip -n {name} link add lan type veth peer name void
            ip -n {name} link set lan up; ip -n {name} link set void up
            for host in 5 6 7; do ip -n {name} addr add 10.1.0.$host/24 dev lan; done
            ip -n {name} neigh add 10.1.0.99 lladdr 02:00:00:00:00:99 dev lan""")
        self.hosts.write_text(HOSTS)
        (self.dir / "index.html").write_text(f"wiki of {name}")
        start(f"{name}-web", f"{self.inside} {sys.executable} -m http.server --directory {self.dir} 80")
        self.start_ssh()
        self.start_postgresql()
        token(f"{name}-agent", f"--key-file agents.key --tenant {name} --subject {name}-hq --endpoints site")
        self.token = token(f"{name}-client", f"--key-file clients.key --tenant {name} --endpoints site")
        self.connect = {
            "url": f"http://192.0.2.{4 * index + 1}:8001",
            "token_file": f"{name}-agent.token",
            "tunnels": 1,
        }
        self.destinations = ["db.corp.example:5432", "*.corp.example:80", "10.1.0.0/24:22", "10.1.0.7:*", "10.1.0.99:*"]
        self.write_config(self.destinations)
        mounts = f"mount --bind {self.hosts} /etc/hosts"
        self.agent = start(name, f"{self.inside} sh -c '{mounts} && exec {PIKO} agent --config.path {name}.yaml'")
        eventually("the agent connects", lambda: '"connected"' in log(name))

    def start_ssh(self):
        options = (
            f"HostKey={WORK}/ssh AuthorizedKeysFile={WORK}/ssh.pub StrictModes=no PidFile=none SetEnv=SITE={self.name}"
        )
        start(f"{self.name}-ssh", f"{self.inside} /usr/sbin/sshd -D -e -f /dev/null -o {' -o '.join(options.split())}")

    def start_postgresql(self):
        user, data = "setpriv --reuid=65534 --regid=65534 --clear-groups", self.dir / "data"
        programs = max(glob.glob("/usr/lib/postgresql/*/bin"))
        sh(f"install -d -o 65534 {data} && {user} {programs}/initdb -D {data} -U me --auth=trust --no-sync")
        (data / "pg_hba.conf").write_text("host all all all trust\n")
        flags = f"-D {data} -k '' -h 10.1.0.5 -c cluster_name={self.name}"
        start(f"{self.name}-db", f"{self.inside} {user} {programs}/postgres {flags}")
        eventually("PostgreSQL is ready", lambda: sh(f"{self.inside} pg_isready -h 10.1.0.5 -U me"))

    def write_config(self, destinations):
        listener = {"endpoint_id": "site", "protocol": "tcp", "destinations": destinations}
        (WORK / f"{self.name}.yaml").write_text(json.dumps({"connect": self.connect, "listeners": [listener]}))

    def reload(self, destinations):
        before = log(self.name).count('"reloaded"')
        self.write_config(destinations)
        self.agent.send_signal(signal.SIGHUP)
        eventually("the agent has reloaded", lambda: log(self.name).count('"reloaded"') > before)


atexit.register(shutil.rmtree, WORK, ignore_errors=True)
WORK.chmod(0o755)
sh("ip link set lo up && mount -t tmpfs tmpfs /run && mkdir /run/sshd && ssh-keygen -q -t ed25519 -N '' -f ssh")
for key in ("agents", "clients", "admin", "cluster"):
    sh(f"{PIKO} cluster secret new {key}.key")
token("admin", "--key-file admin.key --admin")
for index, port in enumerate(NODES.values()):
    start_node(index, port)
CUSTOMERS = [Customer(name, index) for index, name in enumerate(("acme", "globex"))]
#: A customer, and the ports of two proxies through one of the nodes: the customer's own, and one for any endpoint.
ROUTES = []
for index, port in enumerate(NODES.values()):
    url, shared = f"--connect.url http://localhost:{port}", 1080 + 10 * index
    start("proxy", f"{PIKO} forward proxy {shared} {url}")
    for own, customer in enumerate(CUSTOMERS, shared + 1):
        start("proxy", f"{PIKO} forward proxy {own} site {url} --connect.token-file {customer.name}-client.token")
        eventually("the proxy works", lambda own=own: sh(f"curl -f -x localhost:{own} http://wiki.corp.example"))
        ROUTES.append((customer, own, shared))
