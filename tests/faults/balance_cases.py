"""The spread of tunnels over the nodes, behind the shipped NGINX and HAProxy files."""

import asyncio

import lab
from cases import MIXED, case
from load import Load
from outage_cases import start_nginx
from resume_cases import start_haproxy

NODES = [1, 2, 3]
#: Of each agent. The default `shed_rate` amounts to one listener per second here.
LISTENERS = [2, 3, 5] * 4
REBALANCED = "No node exceeds the average by a whole agent, and no request fails"
TWO_TUNNELS = "It has tunnels to two nodes within 10 s, and no GET fails when one of them is killed"
#: Until HAProxy has seen two good checks of a node, in seconds.
RISE = 3


async def per_node(metric, nodes=NODES):
    return [int(await lab.metric(number, metric)) for number in nodes]


async def total_reaches(metric, total, nodes=NODES):
    async def is_reached():
        return sum(await per_node(metric, nodes)) == total

    return await lab.until(f"{metric} is {total}", is_reached)


async def start_node(number, *flags):
    process = lab.node(number, len(NODES), *flags)
    await lab.until(f"node {number} is ready", lambda: lab.ready(number))
    return process


async def rebalance(start_balancer):
    flags = "--upstream.rebalance.threshold=0.2", "--upstream.rebalance.min-conns=2"
    metric, total = "piko_upstreams_connected_upstreams", sum(LISTENERS)
    lab.service()
    await start_node(1, *flags)
    start_balancer(NODES)
    for number, count in enumerate(LISTENERS):
        endpoints = ",".join(f"e{number}-{listener}/127.0.0.1:{lab.SERVICE}" for listener in range(count))
        connect = f"--connect.url=http://127.0.0.1:{lab.AGENTS}", "--connect.tunnels=1"
        lab.start(f"agent{number}", lab.PIKO, "agent", f"--endpoints={endpoints}", *connect)
    await total_reaches(metric, total, [1])
    # Until its first checks, HAProxy takes the two absent nodes for healthy, and can spend all its retries on them.
    await asyncio.sleep(RISE)
    await lab.serving([lab.CLIENTS], "e0-1")
    loads = [Load([lab.CLIENTS], 5, MIXED, endpoint=f"e{number}-1") for number in range(len(LISTENERS))]
    for number in NODES[1:]:
        await start_node(number, *flags)

    async def is_balanced():
        counts, average = await per_node(metric), total / len(NODES)
        # An agent stays if its listeners are more than the node's excess.
        return sum(counts) == total and max(counts) < average + max(LISTENERS)

    seconds = await lab.until("the nodes are balanced", is_balanced, 90)
    counts = await per_node(metric)
    load, *others = await asyncio.gather(*(load.stop() for load in loads))
    load.log += [entry for other in others for entry in other.log]
    return f"{', '.join(map(str, counts))} listeners after {seconds:.0f} s; {load.said()}", not load.failed()


async def second_tunnel(start_balancer):
    metric, old_agents = "piko_upstream_tunnels", 6
    lab.service()
    nodes = await lab.cluster(len(NODES))
    start_balancer(NODES)
    for number in range(old_agents):
        lab.agent(f"old{number}", lab.AGENTS, lab.SERVICE, f"e{number}")
    await total_reaches(metric, 2 * old_agents)
    for number in NODES:
        nodes[number].terminate()
        await asyncio.to_thread(nodes[number].wait, 70)
        nodes[number] = await start_node(number)
        await asyncio.sleep(RISE)
        await total_reaches(metric, 2 * old_agents)
    before = await per_node(metric)
    lab.agent("new", lab.AGENTS)
    seconds = await total_reaches(metric, 2 * old_agents + 2)
    homes = [number for number, old, new in zip(NODES, before, await per_node(metric), strict=True) if new > old]
    survivors = [lab.port(number, 0) for number in NODES if number != homes[-1]]
    await lab.serving(survivors)
    load = Load(survivors, 50)
    await asyncio.sleep(1)
    nodes[homes[-1]].kill()
    await asyncio.sleep(4)
    await load.stop()
    good = len(homes) == 2 and seconds <= 10 and not load.failed()
    return f"{len(homes)} nodes after {seconds:.1f} s; {load.said()}", good


@case("Two nodes join one that has 12 agents with 2 to 5 listeners each, behind NGINX", REBALANCED)
async def rebalance_behind_nginx():
    return await rebalance(start_nginx)


@case("Two nodes join one that has 12 agents with 2 to 5 listeners each, behind HAProxy", REBALANCED)
async def rebalance_behind_haproxy():
    return await rebalance(start_haproxy)


@case("An agent starts after a rolling restart, behind NGINX", TWO_TUNNELS)
async def second_tunnel_behind_nginx():
    return await second_tunnel(start_nginx)


@case("An agent starts after a rolling restart, behind HAProxy", TWO_TUNNELS)
async def second_tunnel_behind_haproxy():
    return await second_tunnel(start_haproxy)
