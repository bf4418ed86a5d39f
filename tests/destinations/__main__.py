"""Real programs through destinations, to two customers' networks with the same subnet.

Usage: tests/python tests/destinations PIKO [unittest arguments]

It follows docs/guides/customer-networks.md in private namespaces, and needs root.
"""

import os
import subprocess
import sys
import unittest

if len(sys.argv) < 2:
    sys.exit(__doc__)
if os.geteuid() != 0:
    print("SKIPPED tests/destinations: network namespaces need root")
    sys.exit(77)
if "ISOLATED" not in os.environ:
    # All processes end with the process namespace.
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
    sys.exit(subprocess.call([*unshare, sys.executable, *sys.argv], env=os.environ | {"ISOLATED": "1"}))
os.environ["PIKO"] = os.path.abspath(sys.argv[1])
unittest.main(
    module=None,
    warnings="ignore",
    argv=[sys.argv[0], "discover", "--start-directory", os.path.dirname(__file__), *sys.argv[2:]],
)
