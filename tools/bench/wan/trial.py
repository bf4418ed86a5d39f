"""One trial, in network namespaces of its own: python3 -m wan.trial SCENARIO SYSTEM PATH NUMBER. Prints JSON."""

import contextlib
import http.client
import json
import math
import os
import shutil
import signal
import sys
from pathlib import Path

import parts

from wan.link import CLONE_NEWNET, Link, call_libc
from wan.measurements import Sample, Testbed
from wan.scenarios import SCENARIOS, Scenario
from wan.traffic import Services, get, keystroke, time_to_success
from wan.tunnels import start_system

#: In seconds; longer than any scenario.
TIME_LIMIT = 500


def run(scenario: Scenario, system: str, path: Path, number: int) -> Sample:
    call_libc("unshare", CLONE_NEWNET)
    with contextlib.closing(Link(scenario.profile)) as link:
        with link.remote():
            services = Services()
        entry = start_system(system, path, link, scenario.flags)
        for address, exchange in ((entry.http, get), (entry.echo, keystroke)):
            if math.isinf(time_to_success(address, exchange, 40)):
                raise TimeoutError("the service is not reachable after 40 s")
        link.state.packets = link.state.late_packets = 0
        sample = scenario.measure(Testbed(link, services, entry, number / scenario.trials))
        return sample | {"late": link.state.late_packets / max(1, link.state.packets)}


def main() -> None:
    scenario, system, path, number = sys.argv[1:]
    for name in ("http_proxy", "https_proxy", "all_proxy"):
        os.environ.pop(name, None)
        os.environ.pop(name.upper(), None)
    for each in (signal.SIGTERM, signal.SIGALRM):
        signal.signal(each, lambda received, _: sys.exit(signal.strsignal(received)))
    signal.alarm(TIME_LIMIT)
    try:
        print(json.dumps(run(SCENARIOS[scenario], system, Path(path), int(number))))
    except (OSError, http.client.HTTPException) as error:
        sys.exit(f"{error}; logs are in {parts.scratch}")
    finally:
        parts.stop_all()
    if os.environ.get("KEEP_LOGS"):
        print(f"logs are in {parts.scratch}", file=sys.stderr)
    else:
        shutil.rmtree(parts.scratch)


if __name__ == "__main__":
    main()
