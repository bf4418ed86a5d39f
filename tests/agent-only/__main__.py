"""The agent-only build against a real node.

Usage: tests/python tests/agent-only AGENT PIKO [unittest arguments]

AGENT is the binary from `make agent`, and PIKO a full build. The image tests need root.
"""

import os
import subprocess
import sys
import unittest

if len(sys.argv) < 3:
    sys.exit(__doc__)
# The image tests run a name server on port 53, so everything gets a network of its own.
if os.geteuid() == 0 and "ISOLATED" not in os.environ:
    script = 'ip link set lo up && exec "$@"'
    command = ["unshare", "--net", "sh", "-c", script, "sh", sys.executable, *sys.argv]
    sys.exit(subprocess.call(command, env=os.environ | {"ISOLATED": "1"}))
os.environ |= {"AGENT": os.path.abspath(sys.argv[1]), "PIKO": os.path.abspath(sys.argv[2])}
arguments = ["discover", "--start-directory", os.path.dirname(__file__), *sys.argv[3:]]
unittest.main(module=None, argv=[sys.argv[0], *arguments])
