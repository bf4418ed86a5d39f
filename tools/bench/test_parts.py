"""Check that tools/bench publishes a fair comparison."""

import atexit
import os
import re
import shutil
import subprocess
import sys
import unittest
from pathlib import Path
from unittest import mock

import parts

BENCH = Path(__file__).resolve().parent
atexit.register(shutil.rmtree, parts.scratch, ignore_errors=True)


class BenchTest(unittest.TestCase):
    def test_nginx_pool_covers_the_largest_connection_count(self) -> None:
        with mock.patch.object(parts, "start"):
            parts.nginx("hop", 1, 2)
        config = (parts.scratch / "hop.conf").read_text()
        pool = int(re.search(r"keepalive (\d+);", config)[1])
        self.assertGreaterEqual(pool, max(parts.CURVE))
        self.assertGreater(int(re.search(r"worker_connections (\d+);", config)[1]), 2 * pool)

    def test_results_of_other_builds_are_not_published(self) -> None:
        env = {**os.environ, "PIKO": "target/pgo/release/piko"}
        for script in ("main.py", "compare.py", "networks.py"):
            command = [sys.executable, BENCH / script, "--write"]
            result = subprocess.run(command, env=env, capture_output=True, text=True)
            self.assertEqual(result.returncode, 2)
            self.assertIn("bin/piko only", result.stderr)

    def test_nodes_and_agents_run_the_binary_that_a_script_selects(self) -> None:
        """Otherwise the PGO training would run bin/piko, and leave the instrumented binary's profile empty."""
        with mock.patch.multiple(parts, PIKO="instrumented", start=mock.DEFAULT, wait_for=mock.DEFAULT) as mocks:
            parts.agent("agent", parts.Node("node").upstream)
        self.assertEqual([call.args[1] for call in mocks["start"].call_args_list], ["instrumented"] * 2)
