"""Faults that concern public ports, plugins and policies. Importing this module adds them to `cases.CASES`."""

import asyncio
import signal
import time

import backend
import guards
import lab
import ports
import probes
from cases import MIXED, case, proxies, up
from load import Connection, Load

IN_FLIGHT_ONLY = "Only open connections and flows may fail; none that start 1 s later"


async def up_with_ports():
    _, nodes, _ = await up([])
    agents = [ports.agent(f"agent{number}", lab.port(number, 1), "--connect.tunnels=1") for number in (1, 2)]
    for number in (1, 2):
        await lab.until("the agent is connected", lambda number=number: lab.metric(number, "piko_upstream_tunnels"))
    await lab.serving(proxies())
    await ports.serving(nodes)
    return nodes, agents


async def kill_under_port_load(victim, nodes):
    load = ports.PortLoad(nodes, 100)
    await asyncio.sleep(1)
    victim.kill()
    since = time.time() + 1
    await asyncio.sleep(4)
    await load.stop()
    return f"{load.said()}; later {load.said(since)}", len(load.failed()) <= 10 and not load.failed(since)


@case("Public TCP and UDP ports: SIGKILL of a node with one of two agents; clients use other nodes", IN_FLIGHT_ONLY)
async def ports_kill_node():
    nodes, _ = await up_with_ports()
    return await kill_under_port_load(nodes[1], [2, 3])


@case("Public TCP and UDP ports: SIGKILL of one of two agents", IN_FLIGHT_ONLY)
async def ports_kill_agent():
    _, agents = await up_with_ports()
    return await kill_under_port_load(agents[0], [1, 2, 3])


@case(
    "SIGKILL of a plugin's backend, restarted after 2 s",
    "Every request gets 503 `plugin_backend_failed` meanwhile, and none fails 1 s after the restart",
)
async def kill_backend():
    await up([1, 2])
    load = Load(proxies(), 100, MIXED)
    await asyncio.sleep(1)
    probes.current.backend.kill()
    probes.current.backend.wait()
    down = time.time()
    await asyncio.sleep(2)
    restarted = time.time()
    await backend.start()
    since = time.time() + 1
    await asyncio.sleep(3)
    await load.stop()
    outcomes = {outcome for begun, took, outcome, _ in load.log if down <= begun and begun + took < restarted}
    passed = outcomes == {"503 plugin_backend_failed"} and not load.failed(since)
    return f"{load.said()}; later {load.said(since)}", passed


@case("Ten reloads (SIGHUP) that change a policy", "No request, connection or flow fails")
async def reloads():
    nodes, _ = await up_with_ports()
    load, port_load = Load(proxies(), 150, MIXED), ports.PortLoad(list(nodes), 20, rounds=5)

    async def applied(expected):
        statuses = set()
        for port in proxies():
            connection = Connection(port)
            try:
                statuses.add((await connection.ask("e", "POST", body=bytes(4096)))[0])
            finally:
                connection.close()
        return statuses == {expected}

    for max_body, status in [("2KiB", 413), ("1GiB", 200)] * 5:
        guards.configure(max_body=max_body)
        for node in nodes.values():
            node.send_signal(signal.SIGHUP)
        await lab.until("every node applies the reload", lambda status=status: applied(status))
        await asyncio.sleep(0.5)
    await load.stop()
    await port_load.stop()
    return f"{load.said()}; ports: {port_load.said()}", not load.failed() and not port_load.failed()
