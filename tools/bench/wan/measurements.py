"""What is measured on a running system."""

import math
import socket
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from statistics import median

from wan import traffic
from wan.link import Link
from wan.traffic import ENDLESS, Meter, Probe, Services, Task, connect, get, keystroke, post, time_to_success
from wan.tunnels import Entry

#: Values by metric.
Sample = dict[str, float]
#: In seconds, as are the following.
LOAD_WINDOW = 12
#: A multiple of the usual ping intervals up to two minutes, so that the result does not depend on their phase.
IDLE_WINDOW = 360
#: TCP's longest retransmission timeout, and a margin.
RECOVERY_LIMIT = 130
#: The trials of a fault are spread over this period, to meet heartbeats in different phases.
PHASE_PERIOD = 10
#: A TCP connection, a WebSocket and a download.
SESSIONS = 3


@dataclass(frozen=True)
class Testbed:
    link: Link
    services: Services
    entry: Entry
    #: The position of this trial among all, from 0 to 1.
    phase: float


def under_load(bed: Testbed, transfers: int = 1, upload: bool = False, warm_up: float = 4) -> Sample:
    probes = {"keystroke": Probe(bed.entry.echo, keystroke), "request": Probe(bed.entry.http, get)}
    meter = bed.services.uploads if upload else Meter()
    transfer = partial(post, size=ENDLESS) if upload else partial(get, size=ENDLESS, meter=meter)
    tasks = [Task(partial(transfer, connect(bed.entry.http))) for _ in range(transfers)]
    time.sleep(warm_up)
    for probe in probes.values():
        probe.latencies.clear()
    began, before = time.monotonic(), meter.bytes
    time.sleep(LOAD_WINDOW)
    for task in (*tasks, *(probe.task for probe in probes.values())):
        if task.error:
            raise task.error
    rate = (meter.bytes - before) * 8e-6 / (time.monotonic() - began)
    medians = {name: probe.median_ms() for name, probe in probes.items()}
    return {"rate": rate, "keystroke-p95": probes["keystroke"].p95_ms(), **medians}


def first_byte(bed: Testbed) -> Sample:
    sample = {}
    for name, address, exchange in (("request", bed.entry.http, get), ("keystroke", bed.entry.echo, keystroke)):
        latencies = []
        for _ in range(5):
            # Lets frp and rathole refill their pools of connections.
            time.sleep(1)
            began = time.monotonic()
            with connect(address) as connection:
                exchange(connection)
            latencies.append(time.monotonic() - began)
        sample[name] = 1e3 * median(latencies)
    return sample


def open_sessions(bed: Testbed, meter: Meter | None = None) -> tuple[list[socket.socket], Task]:
    """Return the interactive sessions and the download, once this trial's fault is due."""
    sessions = [connect(bed.entry.echo), traffic.open_websocket(bed.entry.http)]
    for session in sessions:
        keystroke(session)
    # At 1 Mbit/s, this is still running when the latest fault begins.
    download = Task(partial(get, connect(bed.entry.http), 2_000_000, meter))
    time.sleep(3 + bed.phase * PHASE_PERIOD)
    return sessions, download


def outage(bed: Testbed, seconds: float) -> Sample:
    sessions, download = open_sessions(bed)
    with bed.link.outage():
        # A waiting request can make a tunnel give up sooner.
        Task(lambda: get(connect(bed.entry.http)))
        time.sleep(seconds)
    deadline = time.monotonic() + RECOVERY_LIMIT
    tasks = [download, *(Task(partial(keystroke, session)) for session in sessions)]
    served = time_to_success(bed.entry.http, get, RECOVERY_LIMIT)
    return {"served": served, "sessions": sum(task.succeeds(deadline) for task in tasks)}


def slow_transfer(bed: Testbed, size: int, upload: bool = False) -> Sample:
    began, connection = time.monotonic(), connect(bed.entry.http)
    task = Task(lambda: post(connection, size) if upload else get(connection, size))
    completes = task.succeeds(began + traffic.TIMEOUT)
    if not completes:
        print(task.error or "timed out", file=sys.stderr)
    return {"completes": completes, "seconds": time.monotonic() - began}


def new_address(bed: Testbed) -> Sample:
    time.sleep(3 + bed.phase * PHASE_PERIOD)
    bed.link.renumber()
    return {"served": time_to_success(bed.entry.http, get, RECOVERY_LIMIT)}


def broken_connection(bed: Testbed, fault: Callable[[Link], None]) -> Sample:
    meter = Meter()
    sessions, download = open_sessions(bed, meter)
    fault(bed.link)
    began = time.monotonic()
    deadline = began + RECOVERY_LIMIT
    tasks = [Task(partial(keystroke, session)) for session in sessions]
    echoes = [task.succeeds(deadline) for task in tasks]
    pause = time.monotonic() - began if all(echoes) else math.inf
    download.join(deadline - 10 - time.monotonic())
    received = meter.bytes
    # A download that has only become too slow to finish has survived.
    continues = download.succeeds(deadline) or (download.is_alive() and meter.bytes > received)
    return {"sessions": sum(echoes) + continues, "pause": pause}


def idle(bed: Testbed) -> Sample:
    time.sleep(35)
    before = bed.link.state.bytes
    time.sleep(IDLE_WINDOW)
    per_day = (bed.link.state.bytes - before) / 1e6 * 86_400 / IDLE_WINDOW
    # A dead tunnel would be the quietest.
    get(connect(bed.entry.http, 10))
    return {"traffic": per_day}
