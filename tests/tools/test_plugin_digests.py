"""tools/plugin-digests, on a copy of the repository's files."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class PluginDigests(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        ignore = shutil.ignore_patterns("target", "node_modules", "profile", "__pycache__")
        for name in ("plugins", "tests/plugins", "tools", "wit"):
            shutil.copytree(ROOT / name, self.root / name, symlinks=True, ignore=ignore)
        self.assert_passes()

    def check(self):
        return subprocess.run([self.root / "tools/plugins", "--check"], capture_output=True, text=True)

    def assert_passes(self):
        result = self.check()
        self.assertEqual(result.returncode, 0, result.stderr)

    def assert_fails(self, message):
        result = self.check()
        self.assertEqual(result.returncode, 1)
        self.assertIn(message, result.stderr)

    def test_a_changed_input_or_output_fails(self):
        for name, message in {
            "plugins/dist/api-key.wasm": "api-key.wasm is not the file",
            "plugins/sdk-go/cmd/piko-build/wrapper.wasm": "wrapper.wasm is not the file",
            "plugins/api-key/src/lib.rs": "api-key.wasm was built from other",
            "plugins/tests/probe/src/script.rs": "probe.wasm was built from other",
            "plugins/sdk-rust/src/body/framing.rs": "make plugins",
            "plugins/Cargo.lock": "make plugins",
            "plugins/maintenance/plugin.c": "make -C plugins/maintenance",
            "wit/plugin.wit": "make -C plugins/maintenance",
            "wit/0.2/plugin.wit": "tools/go-bindings",
        }.items():
            with self.subTest(name):
                (self.root / name).write_text("changed")
                self.assert_fails(message)
            shutil.copy(ROOT / name, self.root / name)

    def test_a_missing_or_unrecorded_component_fails(self):
        (self.root / "plugins/dist/canary.wasm").rename(self.root / "plugins/dist/new.wasm")
        self.assert_fails("canary.wasm is missing")
        self.assert_fails("new.wasm has no recorded")

    def test_a_record_covers_one_component(self):
        for name in ("canary", "lookup"):
            (self.root / f"plugins/{name}/src/new.rs").touch()
        for name in ("canary", "lookup"):
            self.assert_fails(f"{name}.wasm")
            subprocess.check_call([self.root / "tools/plugin-digests", "--record", f"plugins/dist/{name}.wasm"])
        self.assert_passes()
