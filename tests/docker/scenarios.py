"""Scenarios: the guide with the agent in a container, and an agent on the host."""

import concurrent.futures
import contextlib
import functools
import http.client
import socket
import time

from host import NODE_IP, guide_block
from testkit.client import request
from testkit.daemons import check, wait_for
from testkit.load import steady
from testkit.program import CheckError

HEALTH_CHECK = ["--health-cmd=test ! -e /tmp/ill", "--health-interval=200ms", "--health-retries=1"]


def report(note):
    print(f"       {note}")


def steady_clients(host, endpoint, method="GET"):
    return steady({f"client {n}": functools.partial(host.get, endpoint, method) for n in range(8)}, report)


@contextlib.contextmanager
def agent(host, /, **docker):
    """An agent on the host, with one listener in its file. Removes all containers afterwards."""
    config = {
        "connect": {"url": f"http://{NODE_IP}:8001", "token_file": f"{host.dir}/agent.token"},
        "discovery": {"docker": {"host": f"unix://{host.socket}"} | docker},
        "listeners": [{"endpoint_id": "file", "addr": "127.0.0.1:5000"}],
        "server": {"enabled": True},
        "access_log": {"disable": True},
    }
    path = host.daemons.write("agent.yaml", config)
    (host.daemons.logs / "agent.log").unlink(missing_ok=True)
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


def compose_up(host, docker="{}"):
    config = guide_block("connect:").replace("https://upstream.tunnel.example.com", f"http://{NODE_IP}:8001")
    host.daemons.write("agent.yaml", config.replace("{}", docker))
    file = guide_block("services:")
    host.daemons.write("compose.yaml", file.replace('"/var/run/docker.sock:', f'"{host.socket}:'))
    host.shell(guide_block(".env"))
    host.wait_for_replicas("shop", 1)


def compose(host):
    compose_up(host)
    check("listeners from labels: 1" in host.shell(guide_block("doctor")), "the doctor misses the container")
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
        # A request would hang in a paused container.
        wait_for_log(host, "listener closed", "web")
        wait_for("503", lambda: host.is_closed("web"))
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
        middleware = "--label=traefik.http.routers.a.middlewares=b"
        host.start("foreign", middleware, endpoint="foreign")
        host.start("named", middleware, endpoint="named", hosts="shop.example.org", allow_ips="0.0.0.0/0,::/0")
        wait_for_log(host, "container foreign", "middlewares: has no effect")
        host.start("second", endpoint="second", hosts="SHOP.example.org")
        for name in ("tcp1", "tcp2"):
            host.start(name, endpoint="tcp", protocol="tcp", remote_port=15000)
        sidecar = ["--network=container:named", "--label=piko.endpoint=sidecar", "--label=piko.port=80"]
        host.docker("run", "--detach", *sidecar, "nginx:stable", "busybox", "sleep", "999")
        wait_for("both TCP replicas", lambda: {over_tcp() for _ in range(4)} == {b"tcp1", b"tcp2"})
        wait_for("the sidecar", lambda: host.get("sidecar") == "named")
        wait_for_log(host, "container typo", "piko.alow_ips")
        wait_for_log(host, "container thief", "belongs to the agent's file")
        wait_for_metric('piko_agent_discovery_errors{source="docker"} 5')
        check(all(map(host.is_closed, ["typo", "host", "second", "foreign"])), "a refused container is published")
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


def stale_address(host):
    """Only the agent loses the engine, which gives the address to a container without labels."""
    link = host.dir / "link.sock"
    link.symlink_to(host.socket)
    address = functools.partial(host.docker, "inspect", "--format={{.NetworkSettings.IPAddress}}")
    host.stop_engine()
    host.start_engine(live_restore=True)
    with agent(host, host=f"unix://{link}", stale_after="2s"):
        host.start("public", endpoint="web", hosts="shop.example.org")
        host.start("tcp", endpoint="tcp", protocol="tcp", remote_port=15001)
        host.wait_for_replicas("web", 1)
        wait_for_log(host, "public port granted", "15001")
        stream = http.client.HTTPConnection(NODE_IP, 15001, timeout=30)
        exchange = lambda: stream.request("GET", "/") or stream.getresponse().read()  # noqa: E731
        exchange()
        link.unlink()
        host.stop_engine()
        host.start_engine(live_restore=True)
        wait_for("503", lambda: host.is_closed("web"))
        freed = address("public")
        host.docker("rm", "--force", "public")
        host.start("private")
        check(address("private") == freed, "the engine chose another address")
        check(host.is_closed("shop.example.org"), "the host is not closed")
        check(request("127.0.0.1:5000", "GET", "/ready").status == 503, "the agent is ready")
        check(exchange() == b"tcp", "the open stream has ended")
        stream.close()
        link.symlink_to(host.socket)
        wait_for("the endpoint to go", lambda: host.is_absent("web"))
        check(request("127.0.0.1:5000", "GET", "/ready").status == 200, "the agent is not ready")
    host.stop_engine()
    host.start_engine()


def dead_socket(host):
    """The agent's container outlives the socket that it has mounted."""
    host.stop_engine()
    host.start_engine(live_restore=True)
    compose_up(host, "{stale_after: 3s}")
    host.stop_engine()
    host.start_engine(live_restore=True)
    host.start("new", "--network=app_default", endpoint="new")
    host.wait_for_replicas("new", 1)
    host.wait_for_replicas("shop", 1)
    host.docker("rm", "--force", "new")
    host.shell("docker compose down")
    host.stop_engine()
    host.start_engine()


def ownership(host):
    def start(name, project, **labels):
        flags = [f"--label=com.docker.compose.{label}" for label in (f"project={project}", "service=wiki")]
        host.start(name, *flags, *HEALTH_CHECK, hosts="wiki.example.org", **labels)

    def status():
        return host.response("wiki.example.org").status

    guarded = {"endpoint": "guarded", "basic_auth": "ada:secret"}
    with agent(host):
        start("wiki", "live", **guarded)
        wait_for("the guard", lambda: status() == 401)
        start("copy", "staging", endpoint="second")
        start("twin", "test", **guarded)
        host.start("wildcard", endpoint="web", hosts="*.example.org")
        host.start("nameless", hosts="nameless.example.org")
        host.start("ungranted", endpoint="ungranted", hosts="ungranted.example.org")
        wait_for_log(host, "container twin", "same Compose project")
        wait_for("the wildcard", lambda: host.get("other.example.org") == "wildcard")
        for name in ("nameless", "ungranted"):
            wait_for(f"503 for {name}", lambda name=name: host.is_closed(f"{name}.example.org"))
        with steady({"anonymous": lambda: check(status() != 200, "the host is open")}, report):
            host.docker("exec", "wiki", "busybox", "touch", "/tmp/ill")
            wait_for_log(host, "container wiki", "is unhealthy")
            host.docker("rm", "--force", "wiki")
            start("mistyped", "live", endpoint="guarded", basic_auht="ada:secret")
            wait_for_log(host, "container mistyped", "basic_auht")
            host.docker("rm", "--force", "mistyped")
            start("recreated", "live", **guarded)
            wait_for("the guard", lambda: status() == 401)


def edited_labels(host):
    def start(name, service, **labels):
        flags = [f"--label=com.docker.compose.{label}" for label in ("project=live", f"service={service}")]
        script = "trap '' QUIT; nginx -e stderr -g 'daemon off;' & wait"
        host.start(name, *flags, command=["sh", "-c", script], endpoint="web", **labels)

    with agent(host):
        start("primary", "shop")
        start("standby", "spare", priority=1)
        wait_for_log(host, "container standby", "is a standby")
        host.docker("rm", "--force", "primary")
        wait_for("the standby", lambda: host.get("web") == "standby")
        start("guarded", "shop", basic_auth="ada:secret")
        wait_for("the primary's new guard", lambda: host.response("web").status == 401)
        start("next", "shop", allow_ips="192.0.2.1")
        wait_for_log(host, "container next", "belongs to container guarded")
        with steady({"anonymous": lambda: check(host.response("web").status in (401, 403), "a gap")}, report):
            host.docker("kill", "--signal=QUIT", "guarded")
            wait_for("the replacement", lambda: host.response("web").status == 403)
        host.docker("rm", "--force", "guarded", "next")
        wait_for_log(host, "container standby", "which has stopped")


def networks(host):
    compose_up(host)
    host.docker("network", "create", "a-database")
    host.docker("network", "create", "--internal", "inner")
    host.docker("network", "connect", "inner", host.shell("docker compose ps -q piko").strip())
    host.start("inside", "--network=inner", endpoint="web")
    host.wait_for_replicas("web", 1)
    host.start("apart", "--network=a-database", endpoint="second")
    wait_for("the reason", lambda: "not on its network" in host.shell("docker compose logs piko"))
    findings = host.shell(f"! {guide_block('doctor')}")
    check("container apart" in findings and "not on its network" in findings, findings)
    host.docker("network", "connect", "app_default", "apart")
    wait_for("the new address", lambda: "listener changed" in host.shell("docker compose logs piko"))
    host.wait_for_replicas("second", 1)
    host.docker("rm", "--force", "inside", "apart")
    host.shell("docker compose down")


def standby_and_signals(host):
    with agent(host):
        host.start("standby", endpoint="web", priority=10)
        # The shell ignores the stop signal, so only the event shows it.
        script = "trap '' QUIT HUP; nginx -e stderr -g 'daemon off;' & wait"
        host.start("primary", command=["sh", "-c", script], endpoint="web", priority=0)
        wait_for("the primary", lambda: {host.get("web") for _ in range(4)} == {"primary"})
        host.docker("kill", "--signal=HUP", "primary")
        host.start("users", endpoint="guarded", basic_auth="a:x,b:y")
        wait_for_log(host, "container users", "one per line")
        check(host.get("web") == "primary", "a reload signal took it out")
        host.docker("kill", "--signal=QUIT", "primary")
        wait_for("the standby", lambda: host.get("web") == "standby")


def stopping_replica(host):
    """The engine reports a signal after it has sent it, so a server that closes at once can lose a POST."""
    script = "trap 'busybox sleep 3; exit' QUIT; nginx -e stderr -g 'daemon off;' & wait"
    with agent(host):
        for name in ("one", "two", "three"):
            host.start(name, command=["sh", "-c", script], endpoint="web")
        host.wait_for_replicas("web", 3)
        with steady_clients(host, "web", "POST"):
            host.docker("stop", "one", "two")


def podman(host):
    """Without systemd, Podman runs a health check only on request."""
    with host.podman() as client, agent(host):
        for name in ("pod1", "pod2"):
            host.start(name, HEALTH_CHECK[0], HEALTH_CHECK[2], endpoint="web")
            wait_for_log(host, f"container {name}", "not passed its health check")
            client("healthcheck", "run", name)
        host.wait_for_replicas("web", 2)
        host.docker("exec", "pod1", "busybox", "touch", "/tmp/ill")
        with contextlib.suppress(CheckError):
            client("healthcheck", "run", "pod1")
        wait_for("only the healthy one", lambda: {host.get("web") for _ in range(8)} == {"pod2"})
        host.start("plain", endpoint="new")
        host.wait_for_replicas("new", 1)
        host.docker("stop", "plain")
        began = time.monotonic()
        wait_for("the endpoint to go", lambda: host.is_absent("new"), 0.01)
        report(f"`stop` to the endpoint's removal: {time.monotonic() - began:.2f} s")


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


def node_restart(host):
    """`docker restart` of the only node fails no request that it accepts."""
    ports = enumerate(["proxy", "upstream", "admin", "cluster.gossip", "cluster.peer"], 9000)
    flags = [f"--{name}.bind-addr=127.0.0.1:{port}" for port, name in ports]
    host.docker("run", "--detach", "--name=node", "--network=host", "piko-agent:latest", "server", *flags)
    host.docker("run", "--detach", "--name=web", "--network=host", "nginx:stable")
    listener = ["http", "web", "127.0.0.1:80", "--connect.url=http://127.0.0.1:9001", "--inspect.disable"]
    host.docker("run", "--detach", "--name=agent", "--network=host", "piko-agent:latest", "agent", *listener)

    def status():
        try:
            return request("127.0.0.1:9000", "POST", "/", {"x-piko-endpoint": "web"}).status
        except ConnectionRefusedError:
            return None

    wait_for("the endpoint", lambda: status() == 200)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for _ in range(3):
            restart = pool.submit(host.docker, "restart", "node")
            statuses = []
            while not restart.done():
                statuses.append(status())
                time.sleep(0.02)
            statuses.append(wait_for("the new process", status))
            check(set(statuses) <= {200, None}, f"statuses: {statuses}")
            report(f"{statuses.count(None)} of {len(statuses)} connections were refused")
    host.docker("rm", "--force", "node", "web", "agent")


SCENARIOS = [compose, health, slow_replica, labels, engine_restart, churn, edited_labels]
SCENARIOS += [stale_address, dead_socket, ownership, networks, standby_and_signals, stopping_replica]
SCENARIOS += [node_restart, podman]
