"""Run real programs directly, and through the public ports of one node and of two. See README.md."""

import argparse
import contextlib
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import urllib.request

from programs import PROGRAMS
from testkit import free_port, spawn, wait_for

#: The address of each node's public ports. The agent connects to the first node only.
NODES = {"one node": "127.0.41.1", "two nodes": "127.0.41.2"}


class Processes(contextlib.ExitStack):
    def __init__(self, work):
        super().__init__()
        self.work = work
        self.running = {}

    def start(self, name, command):
        child = self.running[name] = spawn(self, self.work / f"{name}.log", *command, cwd=self.work)
        self.callback(self.stop, child)

    @staticmethod
    def stop(child):
        child.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(2)

    def start_piko(self, name, command, config):
        file = self.work / f"{name}.yaml"
        file.write_text(json.dumps(config))
        self.start(name, [*command, f"--config.path={file}"])

    def wait_for(self, what, check):
        def probe():
            for name, child in self.running.items():
                if child.poll() is not None:
                    sys.exit(f"{name} exited with {child.returncode}; see {self.work / name}.log")
            return check()

        wait_for(f"{what} (logs are in {self.work})", probe, error=SystemExit)


def is_listening(port):
    """Reads the kernel's table, because iperf3 would take a probe for a client."""
    rows = (line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines())
    return any(row[1].endswith(f":{port:04X}") and row[3] == "0A" for row in rows)


def get(address, path):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"http://{address}{path}", timeout=5
    ) as response:
        return response.read().decode()


def start_cluster(processes, piko, services):
    """Publishes the services on two nodes. Returns the public port of each."""
    public = {name: free_port() for name in services}
    endpoints, listeners = {}, []
    for name, port in services.items():
        for protocol in ("tcp", "udp") if PROGRAMS[name][2] else ("tcp",):
            endpoints[f"{name}-{protocol}"] = {"port": public[name], "udp": protocol == "udp"}
            listeners.append({"endpoint_id": f"{name}-{protocol}", "protocol": protocol, "addr": f"127.0.0.1:{port}"})
    nodes = []
    for index, ip in enumerate(NODES.values()):
        proxy, upstream, admin, gossip, peer = ({"bind_addr": f"127.0.0.1:{free_port()}"} for _ in range(5))
        cluster = {"gossip": gossip, "peer": peer, "join": [node["cluster"]["gossip"]["bind_addr"] for node in nodes]}
        proxy |= {"ports": {"bind_ip": ip}, "endpoints": endpoints}
        nodes.append({"proxy": proxy, "upstream": upstream, "admin": admin, "cluster": cluster})
        processes.start_piko(f"node-{index}", [piko, "server"], nodes[-1])
        processes.wait_for("the node is ready", lambda: get(nodes[-1]["admin"]["bind_addr"], "/ready") is not None)
    connect = {"url": f"http://{nodes[0]['upstream']['bind_addr']}"}
    processes.start_piko("agent", [piko, "agent", "start"], {"connect": connect, "listeners": listeners})

    def knows_endpoints(node):
        admin = node["admin"]["bind_addr"]
        members = json.loads(get(admin, "/status/cluster/nodes"))
        known = "".join(get(admin, f"/status/cluster/nodes/{member['id']}") for member in members)
        return all(f'"{endpoint}"' in known for endpoint in endpoints)

    processes.wait_for("both nodes know the endpoints", lambda: all(map(knows_endpoints, nodes)))
    return public


def passes(name, route, host, port):
    try:
        PROGRAMS[name][1](host, port)
    except (AssertionError, RuntimeError, OSError, ValueError, subprocess.TimeoutExpired) as error:
        print(f"FAILED {name}, {route}: {error}", flush=True)
        return False
    print(f"ok     {name}, {route}", flush=True)
    return True


def main():
    parser = argparse.ArgumentParser(prog="tests/ports", description=__doc__)
    parser.add_argument("piko", type=pathlib.Path, help="the binary")
    parser.add_argument("--only", action="append", choices=PROGRAMS, help="run this program; may be repeated")
    options = parser.parse_args()
    work = pathlib.Path(tempfile.mkdtemp(prefix="piko-ports-"))
    # PostgreSQL runs as another user if we are root.
    work.chmod(0o755)
    with Processes(work) as processes:
        services = {name: free_port() for name in options.only or PROGRAMS}
        for name, port in services.items():
            (work / name).mkdir()
            processes.start(name, PROGRAMS[name][0](work / name, port))
        processes.wait_for("the servers listen", lambda: all(map(is_listening, services.values())))
        if "postgresql" in services:
            ready = ["pg_isready", "-q", "-h", "127.0.0.1", "-p", str(services["postgresql"])]
            processes.wait_for("PostgreSQL is ready", lambda: subprocess.run(ready).returncode == 0)
        results = [passes(name, "direct", "127.0.0.1", port) for name, port in services.items()]
        public = start_cluster(processes, options.piko.resolve(), services)
        results += [passes(name, route, ip, port) for route, ip in NODES.items() for name, port in public.items()]
    if not all(results):
        sys.exit(f"logs are in {work}")
    shutil.rmtree(work)


main()
