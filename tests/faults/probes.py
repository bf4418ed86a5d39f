"""Requests that every node must deny, sent throughout a case. None reaches a service, so none affects its health."""

import asyncio
import collections
import contextlib
import itertools

import backend
import guards
import lab
from load import Connection

INTERVAL = 0.1
#: The name, the endpoint, the path, what differs from valid credentials, and the status.
DENIALS = [
    ("deny_ips", "e", "/", {"x-forwarded-for": guards.DENIED_ADDRESS}, 403),
    ("allow_ips", "e", "/", {"x-forwarded-for": "203.0.113.7"}, 403),
    ("invalid token", "e", "/", {"x-piko-authorization": "Bearer invalid"}, 401),
    ("wrong claim", "e", "/", {"x-piko-authorization": f"Bearer {guards.token('guest')}"}, 403),
    ("blocked route", "e", "/blocked", {}, 410),
    ("rate limit", "limited", "/", {}, 429),
    ("api-key", "e", "/", {"x-api-key": "unknown"}, 401),
    ("introspect", "e", "/", {"authorization": "Bearer revoked"}, 401),
]
#: Errors with which a node rejects a request without having let it pass.
FAILED_CLOSED = (b'"draining"', b'"plugin_backend_failed"')


async def probe(address, port, denied):
    for name, endpoint, path, changes, expected in itertools.cycle(DENIALS):
        connection = Connection(port, address, guarded=False)
        headers = (guards.credentials() | changes).items()
        try:
            if endpoint == "limited":
                # A node that has just started allows one request.
                await connection.ask(endpoint, limit=2)
            status, body = await connection.ask(endpoint, path=path, headers=headers, limit=2)
            if status == expected:
                denied[name] += 1
            elif not any(code in body for code in FAILED_CLOSED):
                guards.violations[f"{name} got {status} instead of {expected}"] += 1
        except (OSError, asyncio.IncompleteReadError, TimeoutError):
            pass  # The node is starting, frozen or gone.
        finally:
            connection.close()
        await asyncio.sleep(INTERVAL)


class Guarded:
    """The plugin's backend, and the probes of each node that a case starts."""

    def __init__(self):
        self.backend, self.denied, self.tasks = None, collections.Counter(), {}

    async def watch(self):
        while True:
            for proxy in lab.proxy_ports - self.tasks.keys():
                self.tasks[proxy] = asyncio.create_task(probe(*proxy, self.denied))
            await asyncio.sleep(INTERVAL)

    def failures(self):
        found = [f"{count:,} × {what}" for what, count in guards.violations.items()]
        return found + [f"never denied: {name}" for name, *_ in DENIALS if not self.denied[name]]


#: Of the running case.
current = None


@contextlib.asynccontextmanager
async def guarded():
    global current
    current = Guarded()
    guards.violations.clear()
    lab.proxy_ports.clear()
    guards.configure()
    current.backend = await backend.start()
    watcher = asyncio.create_task(current.watch())
    try:
        yield current
    finally:
        for task in (watcher, *current.tasks.values()):
            if task.done():
                guards.violations[f"probe stopped: {task.exception()!r}"] += 1
            task.cancel()
