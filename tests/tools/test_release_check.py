"""Run tests/release-check on small artifacts and suites."""

import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]


class TiersTest(unittest.TestCase):
    def test_every_suite_has_one_tier(self) -> None:
        functions = [line for line in (TESTS / "run").read_text().splitlines() if line.startswith("suite_")]
        suites = [line.removeprefix("suite_").partition("(")[0] for line in functions]
        tiers = tomllib.loads((TESTS / "tiers.toml").read_text())
        self.assertCountEqual(suites, tiers["ci"] + tiers["release"] + tiers["selections"], "edit tests/tiers.toml")


class ReleaseCheckTest(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        tests = self.root / "tests"
        tests.mkdir()
        shutil.copy(TESTS / "release-check", tests)
        (tests / "tiers.toml").write_text('ci = ["a"]\nrelease = ["b", "c"]')
        (tests / "run").write_text("#!/bin/sh\nprintf $1 >>ran\n[ $1 != b ] || . ./b\n")
        (tests / "run").chmod(0o755)
        self.pack("first")

    def pack(self, build: str) -> None:
        script = f"""name=piko-1-x86_64-linux-gnu; mkdir -p dist $name; echo 'echo {build}' >$name/piko
            tar czf dist/$name.tar.gz $name; cd dist; sha256sum *.gz >SHA256SUMS"""
        subprocess.check_call(["sh", "-ec", script], cwd=self.root)

    def check(self, suite_b: str, *arguments: str) -> tuple[int, str]:
        """Return the exit code, and the suites that ran."""
        (self.root / "b").write_text(suite_b)
        (self.root / "ran").write_text("")
        command = [self.root / "tests/release-check", *arguments]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60)
        self.assertNotIn("Traceback", result.stderr)
        self.table = result.stdout
        return result.returncode, (self.root / "ran").read_text()

    def test_repeats_only_what_failed(self) -> None:
        self.assertEqual(self.check("exit 3"), (1, "abc"))
        self.assertRegex(self.table, r"a +passed.*\nb +FAILED.*exit code 3\nc +passed")
        self.assertEqual(self.check(""), (0, "b"))

    def test_continues_after_an_interruption(self) -> None:
        self.assertEqual(self.check("kill -TERM $PPID"), (1, "ab"))
        self.assertRegex(self.table, r"c +NOT RUN")
        self.assertEqual(self.check("kill -KILL $PPID"), (-9, "b"))
        self.assertEqual(self.check(""), (0, "bc"))

    def test_results_belong_to_the_artifacts(self) -> None:
        self.assertEqual(self.check('[ "$($PIKO)" = first ]'), (0, "abc"))
        self.pack("second")
        self.assertEqual(self.check('[ "$($PIKO)" = second ]'), (0, "abc"))
        next(self.root.glob("dist/*.gz")).write_text("damaged")
        self.assertEqual(self.check(""), (1, ""))

    def test_a_skip_fails_unless_named(self) -> None:
        for script in ("exit 77", "echo 'OK (skipped=2)'", "echo SKIPPED one; echo SKIPPED two"):
            self.assertEqual(self.check(script, "--skip=b:one a:two")[0], 1, script)
        self.assertEqual(self.check("", "--skip=b:one b:two"), (0, ""))
        self.assertRegex(self.table, r"b +partial.*SKIPPED one\n +SKIPPED two")
        self.assertEqual(self.check("echo SKIPPED one; false"), (1, "b"))
        self.assertEqual(self.check("echo SKIPPED one; false", "--skip=b:one"), (1, "b"))

    def test_a_suite_that_did_not_run_fails_unless_named(self) -> None:
        self.assertEqual(self.check("", "a"), (1, "a"))
        self.assertEqual(self.check("", "--skip=typo"), (2, ""))
        self.assertEqual(self.check("", "--skip=b"), (0, "c"))

    def test_each_suite_can_be_a_job_of_its_own(self) -> None:
        self.assertEqual(self.check("", "--list", "--skip=c b:one"), (0, ""))
        self.assertEqual(self.table, '["a", "b"]\n')
        self.assertEqual(self.check("", "--only", "a"), (0, "a"))
        self.assertEqual(self.check("echo SKIPPED one", "--only", "b"), (1, "b"))
        self.assertEqual(self.check("", "--only"), (2, ""))
