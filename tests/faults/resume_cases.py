"""Sessions and POSTs through faults that break the agent's connections, on a link with a 60 ms round trip.

FAULTS=NAME,NAME selects among the faults, OUTAGE_SECONDS sets the length of the sleep, and POST_SECONDS that of the
POSTs. Clients connect to the nodes directly, since nothing resumes their own connections to a load balancer.
"""

import asyncio
import collections
import contextlib
import hashlib
import itertools
import os
import signal
import sys
import time

import lab
import streams
from cases import case, tally
from load import Connection
from outage_cases import OUTAGE, Psql, Ssh, WebSocket, documented_config, start_nginx, start_piko, start_services, wan
from streams import Grpc, Transfer

FIVE = [1, 2, 3, 4, 5]
#: In seconds, as are the following.
POST_SECONDS = int(os.environ.get("POST_SECONDS", 600))
ABORT_INTERVAL, MAX_PAUSE, RECOVERY_LIMIT = 5, 2, 30
#: By method of `Testbed`: the label, how often the same sessions get it, and the longest pause that passes.
#: The second time, a tunnel may already be relayed by another node.
FAULTS = {
    "new_address": ("new address", 2, MAX_PAUSE),
    "nat_reset": ("NAT resets", 2, MAX_PAUSE),
    "nat_drop": ("NAT drops", 2, RECOVERY_LIMIT),
    "kill_balancer": ("balancer killed", 2, RECOVERY_LIMIT),
    "sleep": (f"{OUTAGE} s of sleep", 1, RECOVERY_LIMIT),
}
CHOSEN = os.environ.get("FAULTS", ",".join(FAULTS)).split(",")
if unknown := set(CHOSEN) - FAULTS.keys():
    sys.exit(f"FAULTS: no such fault: {', '.join(unknown)}; there are {', '.join(FAULTS)}")
HAPROXY_SOCKET = lab.scratch / "haproxy.sock"
ERRORS = AssertionError, OSError, ValueError, asyncio.IncompleteReadError


def log(message):
    print(f"{time.strftime('%T', time.gmtime())} {lab.scratch}: {message}", file=sys.stderr)


def start_haproxy(nodes, edit=str):
    config, text = lab.scratch / "haproxy-guide.cfg", documented_config("config/examples/balancers/haproxy.cfg", nodes)
    config.write_text(f"global\n    maxconn 1000\n    stats socket {HAPROXY_SOCKET} level admin\n{edit(text)}")
    return lab.start("haproxy", "haproxy", "-db", "-f", config)


class Testbed:
    def __init__(self, cleanup, nodes, start_balancer):
        self.cleanup, self.nodes, self.start_balancer = cleanup, nodes, start_balancer
        self.link = cleanup.enter_context(contextlib.closing(wan.Link(wan.Profile())))
        self.ports, self.service = [lab.port(number, 0) for number in nodes], streams.Service()

    async def start(self):
        await self.service.start(self.cleanup, self.link)
        self.balancer = self.start_balancer and self.start_balancer(self.nodes)
        _, self.agent = await start_piko(self.link, self.nodes, bool(self.balancer), streams.LISTENERS)
        # HAProxy's checks take this long to find every node.
        await asyncio.sleep(3)

    async def new_address(self):
        self.link.renumber()

    async def nat_reset(self):
        self.link.flush_nat(reset=True)

    async def nat_drop(self):
        self.link.flush_nat()

    async def kill_balancer(self):
        self.balancer.kill()
        await asyncio.sleep(1)
        self.balancer = self.start_balancer(self.nodes)

    async def sleep(self):
        with self.link.outage():
            self.agent.send_signal(signal.SIGSTOP)
            await asyncio.sleep(OUTAGE)
            # Otherwise TCP alone would continue.
            self.link.flush_nat()
        self.agent.send_signal(signal.SIGCONT)


class Monitor:
    """Keeps a session busy, and records when it makes progress."""

    def __init__(self, cleanup, session):
        self.session, self.progress, self.running = session, [], True
        self.task = asyncio.create_task(self.run())
        cleanup.callback(self.task.cancel)

    async def run(self):
        try:
            while self.running:
                if isinstance(self.session, Transfer):
                    await self.session.receive()
                else:
                    await asyncio.sleep(streams.INTERVAL)
                    await self.session.send()
                self.progress.append(time.monotonic())
            await self.session.finish()
        except ERRORS as error:
            log(f"{self.session.name} ended: {error!r}")
            return False
        return True

    async def pause(self, since):
        """Returns the longest time without progress. Data that was in flight can still arrive just after a fault."""
        while not self.task.done() and max(self.progress, default=0) < since + 3:
            await asyncio.sleep(streams.INTERVAL)
            if time.monotonic() > since + RECOVERY_LIMIT:
                log(f"{self.session.name} stalled")
                self.task.cancel()
                await asyncio.wait([self.task])
        times = [since, *(when for when in self.progress if when > since)]
        return max((later - earlier for earlier, later in itertools.pairwise(times)), default=0)

    async def survived(self):
        self.running = False
        if not (await asyncio.wait([self.task], timeout=RECOVERY_LIMIT))[0]:
            log(f"{self.session.name} did not finish")
        return self.task.done() and not self.task.cancelled() and self.task.result()


async def through_fault(bed, fault):
    label, repeats, max_pause = FAULTS[fault]
    await lab.serving(bed.ports)
    sessions = [Ssh(), Psql(), WebSocket(), Grpc(), Transfer(bed.service, True), Transfer(bed.service, False)]
    async with contextlib.AsyncExitStack() as cleanup:
        for session, number in zip(sessions, itertools.cycle(bed.nodes)):
            address = lab.public_address(number) if isinstance(session, Ssh | Psql) else lab.port(number, 0)
            await asyncio.wait_for(session.open(cleanup, address), RECOVERY_LIMIT)
        monitors, pauses = [Monitor(cleanup, session) for session in sessions], []
        for _ in range(repeats):
            await asyncio.sleep(2)
            log(f"injecting {fault}")
            await getattr(bed, fault)()
            pauses += await asyncio.gather(*(monitor.pause(time.monotonic()) for monitor in monitors))
        outcomes = await asyncio.gather(*(monitor.survived() for monitor in monitors))
    if lost := [session.name for session, alive in zip(sessions, outcomes, strict=True) if not alive]:
        return f"{label}: {', '.join(lost)} ended", False
    log(f"pauses: {' '.join(f'{pause:.1f}' for pause in pauses)}")
    return f"{label}: {len(sessions)} of {len(sessions)}, {max(pauses):.1f} s", max(pauses) <= max_pause


async def through_faults(nodes, start_balancer=None):
    faults = [fault for fault in CHOSEN if start_balancer or fault != "kill_balancer"]
    assert faults, "none of FAULTS applies"
    async with contextlib.AsyncExitStack() as cleanup:
        bed = Testbed(cleanup, nodes, start_balancer)
        with bed.link.remote():
            lab.start("grpc", *streams.GRPC_ECHO, streams.GRPC_PORT)
        await start_services(cleanup, bed.link)
        await bed.start()
        results = [await through_fault(bed, fault) for fault in faults]
    return "; ".join(text for text, _ in results), all(passed for _, passed in results)


async def abort_tunnels(nodes):
    while True:
        await asyncio.sleep(ABORT_INTERVAL)
        reader, writer = await asyncio.open_unix_connection(HAPROXY_SOCKET)
        writer.write(";".join(f"shutdown sessions server upstream/piko-{number}" for number in nodes).encode() + b"\n")
        assert not (error := (await reader.read()).strip()), f"HAProxy: {error}"
        writer.close()


async def post(ports, number):
    """Returns the failure, if any, and the duration."""
    # The period is a prime, so that large bodies meet every node and every phase of the fault.
    body, began = os.urandom(200_000 if number % 13 == 0 else 100), time.monotonic()
    with contextlib.closing(Connection(ports[number % len(ports)])) as connection:
        try:
            status, response = await connection.ask("e-http", "POST", f"/{number}", body)
            failure = status if status != 200 else response != hashlib.sha256(body).digest() and "wrong checksum"
        except ERRORS as error:
            failure, response = type(error).__name__, error
    if failure:
        log(f"POST /{number} of {len(body)} bytes, after {time.monotonic() - began:.1f} s: {failure} {response}")
    return failure, time.monotonic() - began


async def numbered_posts(nodes):
    async with contextlib.AsyncExitStack() as cleanup:
        bed = Testbed(cleanup, nodes, start_haproxy)
        with bed.link.remote():
            lab.service()
        await bed.start()
        aborting, posts = asyncio.create_task(abort_tunnels(nodes)), []
        cleanup.callback(aborting.cancel)
        for number in range(POST_SECONDS * 10):
            posts.append(asyncio.create_task(post(bed.ports, number)))
            await asyncio.sleep(0.1)
        failures, durations = zip(*await asyncio.gather(*posts), strict=True)
        assert not aborting.done(), aborting.exception()
    failed = collections.Counter(filter(None, failures))
    once = sum(count == 1 for count in bed.service.arrivals.values())
    resumed = (lab.scratch / "remote-agent.log").read_text().count("tunnel resumed")
    text = f"{failed.total()} of {len(posts):,}{f' ({tally(failed)})' if failed else ''}; {once:,} arrived once"
    passed = not failed and once == len(posts) and resumed > 0
    return f"{text}; slowest {max(durations):.1f} s; {resumed} resumptions", passed


def sessions_case(topology):
    criterion = f"All sessions continue; pause ≤ {MAX_PAUSE} s after a new address or a reset"
    return case(f"[Broken connections](#broken-connections), {topology}", criterion, concurrent_limit=OUTAGE + 500)


def posts_case(topology):
    fault = f"HAProxy aborts all tunnels every {ABORT_INTERVAL} s for {POST_SECONDS} s, {topology}"
    return case(fault, "No POST (100 B or 200 kB) fails, and each arrives once", concurrent_limit=POST_SECONDS + 240)


@sessions_case("one node")
async def resume_one_node():
    return await through_faults([1])


@sessions_case("five nodes behind NGINX")
async def resume_behind_nginx():
    return await through_faults(FIVE, start_nginx)


@sessions_case("five nodes behind HAProxy")
async def resume_behind_haproxy():
    return await through_faults(FIVE, start_haproxy)


@posts_case("one node")
async def posts_one_node():
    return await numbered_posts([1])


@posts_case("five nodes")
async def posts_five_nodes():
    return await numbered_posts(FIVE)
