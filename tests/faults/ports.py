"""Agents and clients of the public TCP and UDP ports."""

import asyncio
import contextlib
import json
import os
import socket
import time

import guards
import lab
from load import Load

PORTS = {"TCP": (socket.SOCK_STREAM, guards.TCP_PORT), "UDP": (socket.SOCK_DGRAM, guards.UDP_PORT)}


def agent(name, to, *more):
    """An agent with the endpoint `e` and both ports' listeners on the same tunnels."""
    path = lab.scratch / f"{name}.yaml"
    listeners = [{"endpoint_id": f"port-{kind}", "addr": guards.ECHO, "protocol": kind} for kind in ("tcp", "udp")]
    path.write_text(json.dumps({"listeners": listeners}))
    return lab.agent(name, to, lab.SERVICE, "e", f"--config.path={path}", *more)


async def exchange(protocol, node, timeout, rounds=1, source="127.0.0.1"):
    """Sends random data on a new connection or flow, and checks its echo."""
    loop, (kind, port) = asyncio.get_running_loop(), PORTS[protocol]
    with socket.socket(type=kind) as client:
        client.setblocking(False)
        client.bind((source, 0))
        await asyncio.wait_for(loop.sock_connect(client, (lab.public_address(node), port)), timeout)
        for number in range(rounds):
            await asyncio.sleep(0.2 if number else 0)
            sent, received = os.urandom(1000), b""
            async with asyncio.timeout(timeout):
                await loop.sock_sendall(client, sent)
                while len(received) < len(sent):
                    if not (data := await loop.sock_recv(client, 2048)):
                        raise ConnectionAbortedError
                    received += data
            if received != sent:
                guards.violations[f"corrupted {protocol} echo"] += 1


async def serving(nodes):
    async def echoes():
        await asyncio.gather(*(exchange(protocol, node, 1) for protocol in PORTS for node in nodes))
        return True

    await lab.until("the public ports echo", echoes)


class PortLoad(Load):
    """`rate` connections and flows a second, of `rounds` echoes each. A denied client follows every tenth."""

    def __init__(self, nodes, rate, rounds=1):
        super().__init__(nodes, rate, tuple(PORTS), limit=5)
        self.rounds = rounds

    async def one(self, count):
        turn, index = divmod(count, len(self.ports))
        node, protocol = self.ports[index], self.methods[turn % 2]
        begun, outcome = time.time(), 200
        try:
            await exchange(protocol, node, self.limit, self.rounds)
        except (OSError, TimeoutError) as error:
            outcome = type(error).__name__
        self.log.append((begun, time.time() - begun, outcome, protocol))
        if turn // 2 % 10 == 0:
            with contextlib.suppress(OSError, TimeoutError):
                await exchange(protocol, node, 1, source=guards.DENIED_ADDRESS)
                guards.violations[f"denied address passed the {protocol} port"] += 1
