"""Restarts of the only node, as by `systemctl restart`: SIGTERM, and a new process once the old one has exited."""

import asyncio
import collections
import signal
import statistics
import subprocess
import time
from dataclasses import dataclass, field

import lab
from cases import case, tally
from load import Connection, websocket

PROXY = lab.port(1, 0)
UPSTREAM = lab.port(1, 1)
STANDBY_SERVICE = lab.BAD_SERVICE
#: The seconds between two requests, which is also the precision of the time with refused connections.
INTERVAL = 0.01
REFUSED = "refused"


@dataclass
class Clients:
    """Sends GETs and POSTs at a steady rate, each on a new connection."""

    endpoints: list[str]
    results: collections.Counter[str] = field(default_factory=collections.Counter)
    refused_at: list[float] = field(default_factory=list)
    is_running: bool = True

    async def request(self, endpoint: str, method: str) -> None:
        connection = Connection(PROXY)
        began = time.monotonic()
        try:
            status, body = await connection.ask(endpoint, method, body=b"x" if method == "POST" else b"")
            if body == str(STANDBY_SERVICE).encode():
                result = "standby"
            else:
                result = str(status)
        except (OSError, asyncio.IncompleteReadError, TimeoutError) as error:
            result = REFUSED if isinstance(error, ConnectionRefusedError) else type(error).__name__
        finally:
            connection.close()
        self.results[result] += 1
        if result == REFUSED:
            self.refused_at.append(began)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as requests:
            while self.is_running:
                for method in ("GET", "POST"):
                    for endpoint in self.endpoints:
                        requests.create_task(self.request(endpoint, method))
                        await asyncio.sleep(INTERVAL)

    def take_gap(self) -> float:
        """Return for how long connections were refused since the last call."""
        refused_at = self.refused_at
        self.refused_at = []
        return max(refused_at) - min(refused_at) + INTERVAL if refused_at else 0.0

    def failures(self) -> collections.Counter[str]:
        return collections.Counter({result: n for result, n in self.results.items() if result not in ("200", REFUSED)})

    def summary(self) -> str:
        accepted = self.results.total() - self.results[REFUSED]
        failures = self.failures()
        return f"{failures.total()} of {accepted:,} accepted requests failed {tally(failures)}".strip()


def start_node() -> subprocess.Popen[bytes]:
    node: subprocess.Popen[bytes] = lab.node(1, 1, "--cluster.join=")
    return node


async def restart(node: subprocess.Popen[bytes]) -> subprocess.Popen[bytes]:
    node.send_signal(signal.SIGTERM)
    await asyncio.to_thread(node.wait)
    return start_node()


async def wait_for_tunnels(count: int) -> float:
    async def has_all() -> bool:
        return bool(await lab.metric(1, "piko_upstream_tunnels") == count)

    return float(await lab.until(f"{count} tunnels", has_all))


@case(
    "20 restarts of the only node, with five agents and five standbys",
    "No accepted request fails or reaches a standby; connections are refused for a median of ≤ 0.2 s",
)
async def restart_only_node() -> tuple[str, bool]:
    lab.service()
    lab.service(STANDBY_SERVICE)
    node = start_node()
    endpoints = ["e", "e1", "e2", "e3", "e4"]
    for endpoint in endpoints:
        lab.agent(endpoint, UPSTREAM, lab.SERVICE, endpoint)
        flags = [f"--connect.url=http://127.0.0.1:{UPSTREAM}", "--priority=1", "--access-log.disable=true"]
        lab.start(f"standby-{endpoint}", lab.PIKO, "agent", "http", endpoint, f"127.0.0.1:{STANDBY_SERVICE}", *flags)
    await wait_for_tunnels(10)
    await lab.serving([PROXY])
    clients = Clients(endpoints)
    load = asyncio.create_task(clients.run())
    gaps: list[float] = []
    for _ in range(20):
        node = await restart(node)
        await wait_for_tunnels(10)
        await asyncio.sleep(2)
        gaps.append(clients.take_gap())
    clients.is_running = False
    await load
    median = statistics.median(gaps)
    summary = f"{clients.summary()}; refused for a median of {median:.2f} s, at most {max(gaps):.2f} s"
    return summary, not clients.failures() and median <= 0.2


async def long_polls(results: collections.Counter[str]) -> None:
    while True:
        connection = Connection(PROXY)
        try:
            status, _ = await connection.ask("e", path="/slow/8000")
            results[str(status)] += 1
        except ConnectionRefusedError:
            await asyncio.sleep(0.1)
        except (OSError, asyncio.IncompleteReadError) as error:
            results[type(error).__name__] += 1
        finally:
            connection.close()


@case(
    "Three restarts of the only node, with idle WebSockets and long polls of 8 s",
    "Only long polls fail, with 503; connections are refused for ≤ 3 s",
)
async def restart_with_long_polls() -> tuple[str, bool]:
    lab.service()
    node = start_node()
    lab.agent("agent", UPSTREAM)
    await lab.serving([PROXY])
    clients = Clients(["e"])
    load = asyncio.create_task(clients.run())
    polls: collections.Counter[str] = collections.Counter()
    polling = asyncio.create_task(long_polls(polls))
    gaps: list[float] = []
    for _ in range(3):
        sockets = [await websocket(PROXY) for _ in range(4)]
        node = await restart(node)
        await wait_for_tunnels(1)
        await asyncio.sleep(2)
        gaps.append(clients.take_gap())
        for _, writer in sockets:
            writer.close()
    polling.cancel()
    clients.is_running = False
    await load
    summary = f"{clients.summary()}; long polls: {tally(polls)}; refused for at most {max(gaps):.1f} s"
    return summary, not clients.failures() and set(polls) == {"200", "503"} and max(gaps) <= 3


@case("Three restarts of the only node, with 1,000 agents in one process", "All are back ≤ 2 s after its start")
async def restart_with_many_agents() -> tuple[str, bool]:
    node = start_node()
    await lab.until("the node is ready", lambda: lab.ready(1))
    lab.start("agents", lab.PIKO, "bench", "tunnels", f"--url=http://127.0.0.1:{UPSTREAM}", "--tunnels=1000")
    await wait_for_tunnels(1000)
    slowest = 0.0
    for _ in range(3):
        await asyncio.sleep(3)
        node = await restart(node)
        slowest = max(slowest, await wait_for_tunnels(1000))
    return f"all are back after at most {slowest:.1f} s", slowest <= 2
