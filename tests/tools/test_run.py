"""tests/run in a checkout whose tools only print their arguments."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class RunTest(unittest.TestCase):
    def run_suites(self, *names, failing="", **variables):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for directory in ("bin", "tools", "tests/go"):
            (root / directory).mkdir(parents=True)
        for script in ("tests/run", "tests/python", "tests/skips", "tools/suites.sh"):
            shutil.copy(ROOT / script, root / script)
        for stub in ("bin/cargo", "bin/python3", "tools/setup", "tests/go/run"):
            (root / stub).write_text(f'#!/bin/sh\necho {stub} "$@"\nexit {int(stub == failing)}\n')
            (root / stub).chmod(0o755)
        env = {"PATH": f"{root}/bin:{os.environ['PATH']}", **variables}
        result = subprocess.run([root / "tests/run", *names], env=env, capture_output=True, text=True)
        return result.returncode, result.stdout

    def test_a_suite_tests_the_binary_that_it_has_built(self):
        for suite in ("compat", "docs", "go"):
            code, output = self.run_suites(suite, CARGO_TARGET_DIR="elsewhere")
            self.assertEqual(code, 0, output)
            self.assertRegex(output, "cargo build .*--bin piko\n.* /.*/elsewhere/debug/piko\n")

    def test_a_second_suite_is_not_ignored(self):
        code, output = self.run_suites("docs", "compat")
        self.assertEqual(code, 2)
        self.assertIn("one suite at a time", output)

    def test_a_failed_suite_is_named_last(self):
        code, output = self.run_suites("go", failing="tests/go/run")
        self.assertEqual((code, output.splitlines()[-1]), (1, "FAILED suite go"))
