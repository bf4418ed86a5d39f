"""Run tools/lint/scripts on throwaway repositories."""

import subprocess
import tempfile
import unittest
from pathlib import Path

LINT = Path(__file__).resolve().parents[2] / "tools/lint/scripts"
UNTYPED_PYTHON = "def double(x):\n    return 2 * x\n"
UNTYPED_JAVASCRIPT = "export const double = (x) => 2 * x;\n"


def lint(files: dict[str, str]) -> subprocess.CompletedProcess[str]:
    with tempfile.TemporaryDirectory() as directory:
        subprocess.check_call(["git", "init", "--quiet", directory])
        for name, text in files.items():
            path = Path(directory, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return subprocess.run([LINT], cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


class LintScriptsTest(unittest.TestCase):
    def test_rejects_bad_scripts(self) -> None:
        for name, text, diagnostic in [
            ("tests/new.py", "import os\n", "F401"),
            ("tests/new", "#!/usr/bin/env python3\nimport os\n", "F401"),
            ("tools/new", "#!/usr/bin/python3\n" + UNTYPED_PYTHON, "no-untyped-def"),
            ("tests/new.sh", "#!/bin/sh\nls $1\n", "SC2086"),
            ("tools/new", "#!/usr/bin/env bash\nls $1\n", "SC2086"),
            ("tests/new.mjs", "missing();\n", "no-undef"),
            ("src/new.js", UNTYPED_JAVASCRIPT, "TS7006"),
            ("src/new.ts", "export const port: number = '80';\n", "TS2322"),
            ("tools/new", "#!/usr/bin/env node\n", "needs a .js"),
        ]:
            with self.subTest(name=name, diagnostic=diagnostic):
                result = lint({name: text})
                self.assertIn(diagnostic, result.stdout)
                self.assertEqual(result.returncode, 1)

    def test_accepts_clean_scripts_untyped_tests_and_exempt_imports(self) -> None:
        result = lint(
            {
                "tests/new.py": UNTYPED_PYTHON,
                "tests/new.js": UNTYPED_JAVASCRIPT,
                "tools/new.sh": '#!/bin/sh\nls "$1"\n',
                "tools/setup": "#!/bin/sh\nls $1\n",
                "tools/bench/parts.py": "import os\n" + UNTYPED_PYTHON,
                "tools/bench/new.py": "from parts import double\n\nprint(double(1))\n",
                "gateway/src/admin/page/ui.js": UNTYPED_JAVASCRIPT,
                "gateway/src/admin/page/new.js": 'import { double } from "./ui.js";\nconsole.log(double(1));\n',
                "src/lib.rs": "#![forbid(unsafe_code)]\n",
            }
        )
        self.assertEqual(result.returncode, 0, result.stdout)
