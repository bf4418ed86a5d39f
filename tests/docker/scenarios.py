"""Scenarios: the guide with the agent in a container, and an agent on the host."""

import concurrent.futures
import contextlib
import functools
import socket

from clients import steady
from host import NODE_IP, guide_block
from support import check, request, wait_for

HEALTH_CHECK = ["--health-cmd=test ! -e /tmp/ill", "--health-interval=200ms", "--health-retries=1"]


def report(note):
    print(f"       {note}")


def steady_clients(host, endpoint):
    return steady({f"client {n}": functools.partial(host.get, endpoint) for n in range(8)}, report)


@contextlib.contextmanager
def agent(host):
    """An agent on the host, with one listener in its file. Removes all containers afterwards."""
    config = {
        "connect": {"url": f"http://{NODE_IP}:8001", "token_file": f"{host.dir}/agent.token"},
        "discovery": {"docker": {"host": f"unix://{host.socket}"}},
        "listeners": [{"endpoint_id": "file", "addr": "127.0.0.1:5000"}],
        "server": {"enabled": True},
        "access_log": {"disable": True},
    }
    path = host.daemons.write("agent.yaml", config)
    process = host.daemons.start("agent", host.dir / "bin/piko", "agent", f"--config.path={path}")
    wait_for("the agent", lambda: request("127.0.0.1:5000", "GET", "/ready").status == 200)
    yield process
    host.daemons.running.pop("agent").terminate()
    check(process.wait() == 0, "the agent failed")
    host.docker("rm", "--force", *host.docker("ps", "--all", "--quiet").split())


def wait_for_log(host, *parts):
    lines = lambda: host.daemons.log("agent").splitlines()  # noqa: E731
    wait_for(f"a log line with {parts}", lambda: any(all(part in line for part in parts) for line in lines()))


def wait_for_metric(line):
    wait_for(line, lambda: line.encode() in request("127.0.0.1:5000", "GET", "/metrics").body.splitlines())


def compose(host):
    config = guide_block("connect:").replace("https://upstream.tunnel.example.com", f"http://{NODE_IP}:8001")
    host.daemons.write("agent.yaml", config)
    file = guide_block("services:")
    host.daemons.write("compose.yaml", file.replace('"/var/run/docker.sock:', f'"{host.socket}:'))
    host.shell(guide_block(".env"))
    host.wait_for_replicas("shop", 1)
    for count in (3, 1, 5, 2):
        with steady_clients(host, "shop"):
            host.shell(guide_block("--scale").replace("=3", f"={count}"))
        host.wait_for_replicas("shop", count)
    host.stop_engine()
    host.start_engine()
    host.wait_for_replicas("shop", 2)
    host.shell("docker compose stop shop")
    wait_for("the endpoint to go", lambda: host.is_absent("shop"))
    host.shell("docker compose down")


def health(host):
    with agent(host):
        for name in ("one", "two"):
            host.start(name, *HEALTH_CHECK, endpoint="web")
        host.wait_for_replicas("web", 2)
        with steady_clients(host, "web"):
            host.docker("exec", "one", "busybox", "touch", "/tmp/ill")
            wait_for("only the healthy one", lambda: {host.get("web") for _ in range(8)} == {"two"})
            host.docker("exec", "one", "busybox", "rm", "/tmp/ill")
        host.wait_for_replicas("web", 2)
        host.docker("pause", "one", "two")
        wait_for_log(host, "listener removed", "web")
        host.docker("unpause", "one", "two")
        host.wait_for_replicas("web", 2)


def slow_replica(host):
    """Without a health check, a replica runs before it listens."""
    with agent(host):
        host.start("early", endpoint="slow")
        host.wait_for_replicas("slow", 1)
        script = "until test -e /tmp/go; do busybox sleep 0.1; done; exec nginx -e stderr -g 'daemon off;'"
        with steady_clients(host, "slow"):
            host.start("late", command=["sh", "-c", script], endpoint="slow")
            wait_for_log(host, "listener changed", "slow")
            check({host.get("slow") for _ in range(8)} == {"early"}, "no failover")
            host.docker("exec", "late", "busybox", "touch", "/tmp/go")
            wait_for("the late replica", lambda: host.get("slow") == "late")
            host.docker("kill", "late")


def labels(host):
    def over_tcp():
        with socket.create_connection((NODE_IP, 15000)) as sock:
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return sock.makefile("rb").read().rpartition(b"\n")[2]

    with agent(host):
        host.start("typo", endpoint="typo", alow_ips="192.0.2.1")
        host.start("thief", endpoint="File")
        host.start("on-host", "--network=host", command=["busybox", "sleep", "999"], endpoint="host", port=5000)
        host.start("guarded", endpoint="guarded", allow_ips="192.0.2.1")
        host.start("named", endpoint="named", hosts="shop.example.org")
        host.start("second", endpoint="second", hosts="SHOP.example.org")
        for name in ("tcp1", "tcp2"):
            host.start(name, endpoint="tcp", protocol="tcp", remote_port=15000)
        sidecar = ["--network=container:named", "--label=piko.endpoint=sidecar", "--label=piko.port=80"]
        host.docker("run", "--detach", *sidecar, "nginx:stable", "busybox", "sleep", "999")
        wait_for("both TCP replicas", lambda: {over_tcp() for _ in range(4)} == {b"tcp1", b"tcp2"})
        wait_for("the sidecar", lambda: host.get("sidecar") == "named")
        wait_for_log(host, "container typo", "piko.alow_ips")
        wait_for_log(host, "container thief", "belongs to the agent's file")
        wait_for_metric('piko_agent_discovery_errors{source="docker"} 4')
        check(all(map(host.is_absent, ["typo", "host", "second"])), "a refused container is published")
        check(host.response("guarded").status == 403, "allow_ips has no effect")
        check(host.get("shop.example.org") == "named", "the newer container has the host")
        host.docker("stop", "named")
        wait_for("the host to move", lambda: host.get("shop.example.org") == "second")


def engine_restart(host):
    with agent(host):
        host.start("kept", "--restart=always", endpoint="kept")
        host.wait_for_replicas("kept", 1)
        # The containers outlive an engine that crashes.
        with steady_clients(host, "kept"):
            host.daemons.running["dockerd"].kill()
            host.stop_engine()
            wait_for_metric('piko_agent_discovery_up{source="docker"} 0')
        host.start_engine()
        wait_for_metric('piko_agent_discovery_up{source="docker"} 1')
        host.start("new", endpoint="new")
        host.wait_for_replicas("new", 1)
        host.wait_for_replicas("kept", 1)


def churn(host):
    with agent(host):
        times = []
        for n in range(10):
            host.start(f"one{n}", endpoint=f"one{n}.churn")
            times.append(host.time_to_serve(f"one{n}.churn"))
        report(f"`docker run` to the first response: median {sorted(times)[5]:.2f} s, maximum {max(times):.2f} s")
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda n: host.start(f"many{n}", endpoint=f"many{n}.churn"), range(8)))
        for _ in range(10):
            host.docker("restart", "one0")
        for name in ["one0", *(f"many{n}" for n in range(8))]:
            wait_for(name, lambda name=name: host.get(f"{name}.churn") == name)


SCENARIOS = [compose, health, slow_replica, labels, engine_restart, churn]
