"""tools/imports, on small crates."""

import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# `store/` imports from snapshot.rs. No file imports `poll`, so no cycle of files can arise.
CRATE = {
    "lib.rs": "mod snapshot;\nmod store;",
    "store/mod.rs": "pub mod poll;\npub mod table;",
    "store/poll.rs": "use crate::snapshot::Snapshot;",
    "store/table.rs": "pub struct Table;",
}


class Imports(unittest.TestCase):
    def check(self, files):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (root / "tools").mkdir()
        shutil.copy(ROOT / "tools/imports", root / "tools")
        for name, text in files.items():
            path = root / "src" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return subprocess.run([sys.executable, root / "tools/imports"], capture_output=True, encoding="utf-8")

    def test_accepts_a_directory_that_imports_a_file(self):
        result = self.check(CRATE | {"snapshot.rs": "pub struct Snapshot;"})
        self.assertEqual(result.returncode, 0, result.stdout)
        self.assertIn("1 arrows, 0 faults", result.stdout)

    def test_rejects_a_cycle_between_a_file_and_a_directory(self):
        result = self.check(CRATE | {"snapshot.rs": "use crate::store::table::Table;\npub struct Snapshot;"})
        self.assertEqual(result.returncode, 1, result.stdout)
        self.assertIn("src/snapshot → src/store: Table", result.stdout)
        self.assertIn("src/store → src/snapshot: Snapshot", result.stdout)
