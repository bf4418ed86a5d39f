"""Sessions of ssh, psql and WebSockets through an outage of the agent's link. OUTAGE_SECONDS sets its length."""

import asyncio
import collections
import contextlib
import json
import os
import re
import signal
import subprocess
import tempfile
import time
import types
from pathlib import Path

import guards
import lab
import postgresql
import ssh as openssh
from cases import case, tally
from load import Load, frame, websocket
from wan import link as wan

OUTAGE = int(os.environ.get("OUTAGE_SECONDS", 60))
#: TCP backs off exponentially, so its next retransmission can take as long again as the outage.
RECOVERY_LIMIT = OUTAGE + 15
#: By endpoint: the port of the service, of each node and of `piko forward`, each on another address.
PORTS = {"tcp-ssh": lab.BASE + 110, "tcp-psql": lab.BASE + 111}
FORWARDED = "127.0.0.1"
CRITERION = "Every ssh session, open psql transaction and WebSocket continues"


class Program:
    """A client that reads commands from standard input."""

    sent = 0

    async def start(self, cleanup, *command):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = await asyncio.create_subprocess_exec(*command, **pipes)
        cleanup.push_async_callback(self.stop)

    async def stop(self):
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()
        await self.process.wait()

    async def expect(self, command, expected):
        self.process.stdin.write(f"{command}\n".encode())
        line = (await self.process.stdout.readline()).decode().strip()
        assert line == expected, f"{self.name}: expected {expected!r}, got {line!r}"


class Ssh(Program):
    name = "ssh"

    async def open(self, cleanup, host):
        options = openssh.options(types.SimpleNamespace(port=PORTS["tcp-ssh"]))
        await self.start(cleanup, "ssh", "-F", "none", *options, host, "sh")
        await self.expect("n=0; echo $n", "0")

    async def send(self):
        self.sent += 1
        await self.expect("echo $((n += 1))", str(self.sent))

    async def finish(self):
        await self.expect("echo $n; exit 7", str(self.sent))
        assert await self.process.wait() == 7


class Psql(Program):
    name = "psql"

    async def open(self, cleanup, host):
        url = f"postgresql://me@{host}:{PORTS['tcp-psql']}/postgres"
        await self.start(cleanup, "psql", "-XqAt", "-v", "ON_ERROR_STOP=1", url)
        await self.expect("begin; create temporary table t (n int); insert into t values (0) returning n;", "0")

    async def send(self):
        self.sent += 1
        await self.expect(f"insert into t values ({self.sent}) returning n;", str(self.sent))

    async def finish(self):
        await self.expect("commit; select count(*) from t;", str(self.sent + 1))


class WebSocket:
    name = "WebSocket"

    async def open(self, cleanup, port):
        self.reader, self.writer = await websocket(port)
        cleanup.callback(self.writer.close)
        await self.send()

    async def send(self):
        self.writer.write(frame(b"hi"))
        assert await self.reader.readexactly(4) == b"\x81\x02hi"

    finish = send


async def listens(host, port):
    async def accepts():
        (await asyncio.open_connection(host, port))[1].close()
        return True

    await lab.until(f"{host}:{port} listens", accepts)


async def start_services(cleanup, link):
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="piko-faults-")))
    # PostgreSQL runs as another user.
    work.chmod(0o755)
    with link.remote():
        lab.service()
        lab.start("sshd", *next(openssh.start(work, PORTS["tcp-ssh"])))
        database = lab.start("postgres", *next(postgresql.start(work, PORTS["tcp-psql"])))
    # Unlike SIGKILL, this also ends its backends and frees its shared memory.
    cleanup.callback(database.wait)
    cleanup.callback(database.send_signal, signal.SIGQUIT)

    async def ready():
        with link.remote():
            return not subprocess.call(["pg_isready", "-q", "-U", "me", "-h", "127.0.0.1", f"-p{PORTS['tcp-psql']}"])

    await lab.until("PostgreSQL is ready", ready)
    assert not (work / "shadow").samefile("/etc/shadow"), "sshd's mount has left its namespace"


def documented_config(path, nodes):
    """Returns a configuration that the load balancer guide recommends, with only its addresses changed."""

    def servers(found):
        line = re.sub(r"piko-1:800\d", "127.0.0.1:{port}", found[1]).replace("piko-1", "piko-{number}")
        return "".join(line.format(number=number, port=lab.port(number, int(found[2]))) for number in nodes)

    text = re.sub(r"(.*piko-1:800(\d).*\n)(.*piko-\d:.*\n)+", servers, (lab.ROOT / path).read_text())
    return re.sub(r"\b800([01])\b", lambda found: str((lab.CLIENTS, lab.AGENTS)[int(found[1])]), text)


def start_nginx(nodes, edit=str):
    text = edit(documented_config("docs/demo/config/nginx.conf", nodes))
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = " ".join(f"{kind}_temp_path {lab.scratch}/{kind};" for kind in kinds)
    config = lab.scratch / "nginx-guide.conf"
    config.write_text(text.replace("http {", f"http {{ access_log off; {paths}"))
    # A single process, so that SIGKILL leaves no worker.
    directives = f"daemon off; master_process off; pid {config}.pid; error_log stderr info;"
    return lab.start("nginx", "nginx", "-c", config, "-g", directives)


async def start_piko(link, nodes, balanced, more_listeners=()):
    """Returns the port of HTTP clients, and the agent."""
    config = json.loads(lab.CONFIG.read_text())
    config["proxy"]["endpoints"] |= {endpoint: {"port": port} for endpoint, port in PORTS.items()}
    lab.CONFIG.write_text(json.dumps(config))
    if not balanced:
        clients, agents = lab.port(1, 0), lab.port(1, 1)
        await lab.cluster(1, f"--upstream.bind-addr={wan.LOCAL}:{agents}")
    else:
        clients, agents = lab.CLIENTS, lab.AGENTS
        await lab.cluster(len(nodes))
    listeners = [{"endpoint_id": endpoint, "addr": port, "protocol": "tcp"} for endpoint, port in PORTS.items()]
    listeners += [{"endpoint_id": "e", "addr": lab.SERVICE}, *more_listeners]
    path = lab.scratch / "remote-agent.yaml"
    path.write_text(json.dumps({"connect": {"url": f"http://{wan.LOCAL}:{agents}"}, "listeners": listeners}))
    with link.remote():
        agent = lab.start("remote-agent", lab.PIKO, "agent", "start", f"--config.path={path}")
    await lab.serving([clients, *(lab.port(number, 0) for number in nodes)])
    return clients, agent


async def start_forwards(clients):
    for endpoint, port in PORTS.items():
        flags = f"--connect.url=http://127.0.0.1:{clients}", f"--connect.token={guards.TOKEN}"
        lab.start("forward", lab.PIKO, "forward", "tcp", f"{FORWARDED}:{port}", endpoint, *flags)
        await listens(FORWARDED, port)


async def survives(session):
    try:
        async with asyncio.timeout(OUTAGE + RECOVERY_LIMIT):
            await session.send()
            await session.finish()
    except (AssertionError, OSError, asyncio.IncompleteReadError):
        return False
    return True


async def outage(nodes):
    async with contextlib.AsyncExitStack() as cleanup:
        link = cleanup.enter_context(contextlib.closing(wan.Link(wan.Profile())))
        await start_services(cleanup, link)
        if balanced := len(nodes) > 1:
            start_nginx(nodes)
        clients, _ = await start_piko(link, nodes, balanced)
        await start_forwards(clients)
        # With a session on every node, some also cross a peer link.
        sessions = {kind(): host for kind in (Ssh, Psql) for host in (FORWARDED, *map(lab.public_address, nodes))}
        sessions |= {WebSocket(): clients for _ in nodes}
        await asyncio.gather(*(session.open(cleanup, address) for session, address in sessions.items()))
        with link.outage():
            outcomes = asyncio.gather(*map(survives, sessions))
            # Waiting requests make a node suspect the tunnel sooner.
            load = Load([clients], 1, limit=10)
            await asyncio.sleep(OUTAGE)
            assert not (outcomes.done() and any(outcomes.result())), "the link was not interrupted"
        restored = time.monotonic()
        lost = collections.Counter(one.name for one, alive in zip(sessions, await outcomes, strict=True) if not alive)
        took = time.monotonic() - restored
        await load.stop()
        await lab.serving([clients])
    if lost:
        return f"{lost.total()} of {len(sessions)} sessions ended: {tally(lost)}", False
    return f"All {len(sessions)} sessions continued, within {took:.1f} s of the link's return", True


@case(f"The agent's link is down for {OUTAGE} s, one node", CRITERION)
async def outage_one_node():
    return await outage([1])


@case(f"The agent's link is down for {OUTAGE} s, three nodes behind NGINX", CRITERION)
async def outage_behind_nginx():
    return await outage([1, 2, 3])
