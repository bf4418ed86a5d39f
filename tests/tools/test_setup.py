"""tools/setup on a machine that has only the named tools. tests/bare covers the installation itself."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

TOOLS = Path(__file__).resolve().parents[2] / "tools"


class SetupTest(unittest.TestCase):
    def setup(self, target, present, failing="", statuses=""):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (root / "apt").mkdir()
        shutil.copy(TOOLS / "setup", root)
        (root / "dirname").symlink_to(shutil.which("dirname"))
        stubs = dict.fromkeys(present.split(), "") | dict.fromkeys(failing.split(), "exit 1")
        if statuses:
            stubs["dpkg-query"] = f"echo '{statuses} '"
        for name, body in {"apt/install": 'echo "$@"', "sudo": '[ "$1" = -n ] || "$@"', **stubs}.items():
            (root / name).write_text(f"#!/bin/sh\n{body}\n")
            (root / name).chmod(0o755)
        command = [os.environ.get("OLD_BASH") or shutil.which("bash"), root / "setup", *target.split()]
        return subprocess.run(command, env={"PATH": root}, capture_output=True, text=True, stdin=subprocess.DEVNULL)

    def test_debian_gets_each_missing_package_once(self):
        result = self.setup("build sdks", "apt-get cargo make")
        self.assertEqual(result.stdout, "gcc libc6-dev cmake python3 python3-venv nodejs npm\n")
        self.assertIn(result.stdout, result.stderr)

    def test_a_compiler_without_headers_and_a_python_without_venv_are_completed(self):
        result = self.setup("sdks", "apt-get cargo make cmake node npm", failing="cc python3")
        self.assertEqual(result.stdout, "libc6-dev python3-venv\n")

    def test_an_interrupted_installation_is_completed(self):
        statuses = "installed:gcc unpacked:gcc-doc half-configured:make unpacked:cmake"
        self.assertEqual(self.setup("build", "apt-get cargo cc make cmake", statuses=statuses).stdout, "make cmake\n")

    def test_a_failed_installation_stops_only_a_target_that_needs_it(self):
        self.assertEqual(self.setup("demo", "apt-get cargo cc make cmake", failing="apt/install").returncode, 0)
        self.assertEqual(self.setup("demo", "apt-get cargo cc make", failing="apt/install").returncode, 1)

    def test_another_system_lists_all_that_is_missing(self):
        result = self.setup("demo", "make")
        self.assertEqual((result.returncode, result.stdout), (1, ""))
        self.assertRegex(result.stderr, "cargo is missing.*\n.*: gcc libc6-dev cmake\n")

    def test_another_system_runs_without_optional_tools(self):
        result = self.setup("demo sdks", "cargo cc make cmake python3")
        self.assertEqual((result.returncode, result.stdout, result.stderr), (0, "", ""))
