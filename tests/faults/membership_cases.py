"""Partial clusters behind both shipped balancers. Importing this module adds them to `cases.CASES`."""

import asyncio
import collections
import json

import guards
import hosts
import lab
from cases import MIXED, case, tally
from load import Connection, Load
from outage_cases import start_nginx
from resume_cases import start_haproxy

OLD, NEW = "the-old-secret-of-this-cluster", "the-new-secret-of-this-cluster"
MUST_JOIN = "--cluster.abort-if-join-fails=true"
HOST_FLAGS = [f"--cluster.secret={OLD}", f"--admin.auth.hmac-secret-key={guards.KEY}", "--admin.open-probes=true"]
STOLEN = lab.token(guards.KEY, {"sub": "alice", "role": "staff", "exp": 2**32, "jti": "stolen"})
CLIENTS = {"NGINX": lab.CLIENTS, "HAProxy": lab.BASE + 3}
AGENTS = {"NGINX": lab.AGENTS, "HAProxy": lab.BASE + 4}


def to_hosts(text):
    for number in hosts.NUMBERS:
        for which in range(3):
            text = text.replace(
                f"127.0.0.1:{lab.port(number, which)}", f"{hosts.address(number)}:{hosts.PROXY + which}"
            )
    return text


async def start_balancers(edit=str):
    """Starts both balancers for three nodes, and an agent behind each."""

    def beside_nginx(text):
        for ports in (CLIENTS, AGENTS):
            text = text.replace(f":{ports['NGINX']}", f":{ports['HAProxy']}")
        return edit(text)

    start_nginx(hosts.NUMBERS, edit)
    start_haproxy(hosts.NUMBERS, beside_nginx)
    for name, port in AGENTS.items():
        lab.agent(f"agent-{name}", port)
    await lab.serving([*CLIENTS.values()] * 3)


async def under_load(work, endpoint="e"):
    """Returns the failures at each balancer during `work`, and whether there were none."""
    # HAProxy closes a client's connection after 10 idle seconds, which `Load` would notice only by a failure.
    loads = {name: Load([port], 40, MIXED, keep=False, endpoint=endpoint) for name, port in CLIENTS.items()}
    await work
    await asyncio.gather(*(load.stop() for load in loads.values()))
    report = ", ".join(f"{load.said()} through {name}" for name, load in loads.items())
    return report, not any(load.failed() for load in loads.values())


async def command(*args):
    """Runs an admin command against the first host. Returns its exit code and output, with stderr if it failed."""
    token = lab.scratch / "admin.token"
    token.touch(0o600)
    token.write_text(lab.token(guards.KEY, {"exp": 2**32, "piko": {"admin": "write"}}))
    flags = [f"--server.url=http://{hosts.address(1)}:{hosts.ADMIN}", f"--token-file={token}"]
    process = await asyncio.create_subprocess_exec(
        lab.PIKO, *args, *flags, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    output, errors = await process.communicate()
    return process.returncode, (output + errors if process.returncode else output).decode()


async def wait_for_nodes(count, condition):
    """Waits until the first host lists that many nodes that meet the condition."""

    async def check():
        _, output = await command("status", "cluster", "nodes", "-o", "json")
        return sum(map(condition, json.loads(output))) == count

    await lab.until(f"{count} nodes have the expected state", check)


async def host_ready(number):
    return (await lab.get(hosts.ADMIN, "/ready", address=hosts.address(number)))[0] == 200


async def start_hosts(count):
    hosts.prepare()
    nodes = {number: await hosts.plugged(number, *HOST_FLAGS) for number in hosts.NUMBERS[:count]}
    for number in nodes:
        await lab.until(f"node {number} is ready", lambda number=number: host_ready(number))
    await wait_for_nodes(count, lambda node: len(node["links"]) == count - 1)
    return nodes


async def use_stolen_token():
    """Counts the statuses that the token gets through both balancers."""
    statuses = collections.Counter()
    for port in [*CLIENTS.values()] * 15:
        connection = Connection(port, guarded=False)
        headers = guards.credentials() | {"x-piko-authorization": f"Bearer {STOLEN}"}
        try:
            statuses[(await connection.ask("e", headers=headers.items()))[0]] += 1
        finally:
            connection.close()
    return statuses


async def is_revoked():
    return set(await use_stolen_token()) == {401}


@case("One of three nodes has a wrong secret", "No request fails")
async def wrong_secret():
    lab.service()
    await lab.cluster(2, f"--cluster.secret={OLD}", MUST_JOIN)
    await start_balancers()
    outsider = lab.node(3, 3, f"--cluster.secret={NEW}", MUST_JOIN)
    await lab.until("the node runs", lambda: lab.active(3))
    report, passed = await under_load(asyncio.sleep(10))
    return report, passed and outsider.poll() is None


@case("A starting node cannot fetch the revocations", "A revoked token always gets 401, and no other request fails")
async def starting_node():
    nodes = await start_hosts(2)
    code, output = await command("token", "revoke", "--id=stolen")
    # The third host is in cluster.join, so it counts as missing.
    assert code == 1 and "on 2 of 3 nodes" in output, output

    def firewall(change):
        for node in nodes.values():
            hosts.inside(
                node, "rule", change, "to", hosts.address(3), "ipproto", "tcp", "sport", str(hosts.PEER), "blackhole"
            )

    firewall("add")
    await hosts.plugged(3, *HOST_FLAGS)
    await wait_for_nodes(3, lambda node: node["status"] == "active")
    await start_balancers(to_hosts)
    statuses = collections.Counter()

    async def open_firewall():
        for second in range(10):
            if second == 5:
                assert not await host_ready(3), "the firewall has no effect"
                firewall("del")
                await lab.until("the node is ready", lambda: host_ready(3))
            statuses.update(await use_stolen_token())
            await asyncio.sleep(1)

    report, passed = await under_load(open_firewall())
    return f"revoked token: {tally(statuses)}; others: {report}", passed and set(statuses) == {401}


@case(
    "A token is revoked while one of three nodes is unreachable",
    "The command names that node and exits with 1; the node catches up",
)
async def revoke_unreachable():
    nodes = await start_hosts(3)
    # Each side gets an agent, or a request could wait on a link until the partition heals.
    for number in (1, 3):
        hosts.agent(number, "e")
    await start_balancers(to_hosts)
    for other in (1, 2):
        hosts.between(nodes, 3, other, "add")
    await wait_for_nodes(1, lambda node: node["status"] == "unreachable")
    code, output = await command("token", "revoke", "--id=stolen")
    is_named = "on 2 of 3 nodes" in output and any(
        "n3-" in line and "did not confirm" in line for line in output.splitlines()
    )
    assert not await is_revoked(), "no request reaches the third node"
    for other in (1, 2):
        hosts.between(nodes, 3, other, "del")
    took = await lab.until("every node refuses the token", is_revoked)
    return (
        f"exit {code}, {'named' if is_named else 'not named'}; refused everywhere {took:.1f} s after the partition",
        code == 1 and is_named,
    )


@case(
    "An agent connects, and a token is revoked, across a broken link",
    "Every node serves the agent and confirms the revocation",
)
async def agent_across_cut():
    nodes = await start_hosts(3)
    await start_balancers(to_hosts)
    hosts.between(nodes, 1, 2, "add")
    await wait_for_nodes(1, lambda node: node["id"].startswith("n1-") and len(node["links"]) == 1)
    hosts.agent(2, "far")

    async def is_known():
        return '"far"' in (await command("status", "endpoints", "-o", "json"))[1]

    took = await lab.until("the first node knows the endpoint", is_known)
    report, passed = await under_load(asyncio.sleep(5), "far")
    code, _ = await command("token", "revoke", "--id=stolen")
    return (
        f"known after {took:.1f} s, then {report}; revocation: exit {code}",
        passed and code == 0 and await is_revoked(),
    )


@case(
    "Rotation of the cluster secret: three rolling restarts of three nodes",
    "No request fails, and status shows the end of each step",
)
async def rotate_secret():
    lab.service()
    nodes = await lab.cluster(3, f"--cluster.secret={OLD}", MUST_JOIN)
    await start_balancers()
    complete = []

    async def rotate():
        for secret, accepted in [(OLD, NEW), (NEW, OLD), (NEW, "")]:
            for number, node in nodes.items():
                node.terminate()
                await asyncio.to_thread(node.wait, 70)
                nodes[number] = lab.node(
                    number, 3, f"--cluster.secret={secret}", f"--cluster.accepted-secret={accepted}", MUST_JOIN
                )
                await lab.until(f"node {number} is ready", lambda number=number: lab.ready(number))
                # HAProxy takes a node back after two checks.
                await asyncio.sleep(2.5)
                complete.append(
                    json.loads((await lab.get(lab.port(number, 2), "/status/config"))[1])["secrets_consistent"]
                )

    report, passed = await under_load(rotate())
    assert complete == [False, False, True] * 3, f"secrets_consistent after each restart: {complete}"
    return report, passed
