"""tools/split."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SPLIT = Path(__file__).resolve().parents[2] / "tools/split"


def output(*command, stdin=""):
    return subprocess.run(command, input=stdin, capture_output=True, errors="replace", check=True).stdout


class Split(unittest.TestCase):
    def test_a_program_that_is_split_twice_keeps_its_symbols(self):
        with tempfile.TemporaryDirectory() as directory:
            built, first, second = (f"{directory}/{name}" for name in ("built", "first", "second"))
            output("cc", "-x", "c", "-o", built, "-", stdin="int marker; int main(void) { return 0; }")
            output(SPLIT, built, first)
            output(SPLIT, first, second)
            output(second)
            self.assertIn("marker", output("nm", f"{second}.debug"))
            self.assertIn("second.debug", output("readelf", "--string-dump=.gnu_debuglink", second))
