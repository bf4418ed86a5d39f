"""The report of skipped tests, and the suites that skip themselves."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def run(script, **variables):
    env = {**os.environ, "CI": "", **variables}
    result = subprocess.run(["tests/skips", "sh", "-c", script], cwd=ROOT, env=env, capture_output=True, text=True)
    return result.returncode, result.stdout + result.stderr


class SkipsTest(unittest.TestCase):
    def test_a_skip_is_listed_and_fails_only_in_ci(self):
        for script in ("echo SKIPPED a: no root", "echo SKIPPED a: no root; exit 77", "echo 'OK (skipped=1)'"):
            code, output = run(script)
            self.assertEqual(code, 0)
            self.assertIn("No test failed; 1 skipped.", output)
            self.assertEqual(run(f"echo SKIPPED GO_PIKO; {script}", CI="true")[0], 1)

    def test_an_expected_skip_passes_in_ci(self):
        self.assertEqual(run("echo SKIPPED a: set GO_PIKO", CI="true")[0], 0)

    def test_an_expected_skip_does_not_excuse_another_on_its_line(self):
        self.assertEqual(run("echo SKIPPED a: no rootSKIPPED b: GO_PIKO", CI="true")[0], 1)

    def test_a_failure_stays_one(self):
        self.assertEqual(run("echo SKIPPED a; exit 3")[0], 3)
        self.assertEqual(run("exit 77")[0], 77)
        self.assertEqual(run("echo SKIPPED a; echo error: not permitted; exit 77")[0], 77)

    def test_a_suite_without_its_tool_is_skipped_by_name(self):
        for suite, tool, stub in (
            ("tests/go", "go", "echo go1.19.8"),
            ("tests/go", "go", "exit 127"),
            ("sdk/node/tests", "node", "exit 1"),
            ("sdk/python/tests", "python3", "exit 1"),
            ("tests/programs", "unshare", "exit 1"),
        ):
            with self.subTest(suite), tempfile.TemporaryDirectory() as stubs:
                Path(stubs, tool).write_text(f"#!/bin/sh\n{stub}\n")
                Path(stubs, tool).chmod(0o755)
                code, output = run(f"{suite}/run a b", PATH=f"{stubs}:{os.environ['PATH']}")
                self.assertEqual(code, 0, output)
                self.assertIn(f"SKIPPED {suite}: needs", output)
