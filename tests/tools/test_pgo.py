"""The profile that tools/pgo builds with. A script in place of `cargo build` prints the flag."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

PGO = Path(__file__).resolve().parents[2] / "tools/pgo"


class Profile(unittest.TestCase):
    def setUp(self):
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        self.used = self.dir / "pgo/used.profdata"
        script = f"""#!/bin/sh
            [ "$1" = build ] || exec "{shutil.which("cargo")}" "$@"
            printf %s "$PGO_FLAG"
        """
        (self.dir / "cargo").write_text(script)
        (self.dir / "cargo").chmod(0o755)

    def build(self, **variables):
        env = {**os.environ, "PATH": f"{self.dir}:{os.environ['PATH']}", "CARGO_TARGET_DIR": str(self.dir)}
        env |= {"PIKO_PGO": "on", **variables}
        return subprocess.run([PGO, "--release"], env=env, capture_output=True, text=True, check=False)

    def test_a_named_profile_is_used_and_kept_for_dist(self):
        profile = self.dir / "release.profdata"
        profile.write_text("counts")
        self.assertEqual(self.build(PIKO_PROFILE=str(profile)).stdout, f"-Cprofile-use={profile}")
        self.assertEqual(self.used.read_text(), "counts")
        self.assertEqual(self.build(PIKO_PGO="off").stdout, "")
        self.assertFalse(self.used.exists())

    def test_cargo_may_clean_the_directory_for_another_profile(self):
        profile = self.dir / "release.profdata"
        profile.write_text("counts")
        self.build(PIKO_PROFILE=str(profile))
        result = self.build(PIKO_PGO="off")
        self.assertEqual(result.returncode, 0, result.stderr)

    def test_a_missing_profile_is_an_error(self):
        result = self.build(PIKO_PROFILE=str(self.dir / "missing"))
        self.assertEqual(result.returncode, 1)
        self.assertIn("PIKO_PROFILE: there is no file", result.stderr)


class ReleaseCheck(unittest.TestCase):
    def test_only_a_current_profile_in_dist_passes(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(PGO.parent / "profile", root / "tools/profile")

        def check_after(script):
            command = ["bash", "-c", f"source tools/profile/inputs.sh; {script}; tools/profile/check"]
            result = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
            return result.stderr if result.returncode else "passed"

        record = "touch Cargo.lock; { of_compiler; of_sources; of_profile; } >$stamp"
        self.assertIn("dist/ was not built with", check_after(record))
        self.assertEqual(check_after("mkdir dist; cp $profile dist/piko-1.profdata"), "passed")
        self.assertIn("is stale", check_after("echo changed >Cargo.lock"))
        self.assertIn("is missing or damaged", check_after("echo >>$profile"))
