"""Follow docs/guides/compose.md with a real Docker engine: tests/python tests/docker PIKO [SCENARIO...].

It needs root, and runs in the sandbox of testkit, which has an engine of its own and leaves nothing behind.
"""

import os
import sys
import time
from pathlib import Path

from host import PROGRAMS, Host
from scenarios import SCENARIOS
from testkit import sandbox
from testkit.program import CheckError


def main():
    scenarios = {scenario.__name__.replace("_", "-"): scenario for scenario in SCENARIOS}
    if len(sys.argv) < 2 or set(sys.argv[2:]) - set(scenarios):
        sys.exit(f"{__doc__}\nScenarios: {', '.join(scenarios)}")
    scratch = sandbox.enter(PROGRAMS)
    host = Host(scratch, Path(sys.argv[1]).resolve())
    for name in sys.argv[2:] or scenarios:
        began = time.monotonic()
        try:
            scenarios[name](host)
        except CheckError as error:
            paths = [*host.daemons.logs.glob("agent.log"), *Path("/var/lib/docker/containers").glob("*/*-json.log")]
            logs = [path.read_text()[-3000:] for path in paths]
            sys.exit("\n".join([*logs, f"FAILED {name}: {error}"]))
        print(f"ok     {name} ({time.monotonic() - began:.0f} s)")


os.environ["PATH"] = f"/usr/bin:{os.environ['PATH']}:/usr/sbin"
main()
