"""The Rust sources of the checkout, for names that appear at run time only after rare events.

Files are found by search, so they can move freely.
"""

import os
import re
from functools import cache
from pathlib import Path

from testkit.program import ROOT

SKIPPED_DIRECTORIES = {"target", "tests", "benches", "examples", "node_modules"}
TEST_FILE = re.compile(r"(\w+_)?tests\.rs|fuzz\.rs")
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:#\[[^{]*\]\n)*mod \w+ \{\n.*?^\}", re.MULTILINE | re.DOTALL)
COMMENT = re.compile(r"^\s*//.*", re.MULTILINE)


@cache
def rust_code() -> str:
    """Return all Rust code, without tests and comment lines."""
    files: list[Path] = []
    for directory, children, names in os.walk(ROOT):
        children[:] = [child for child in children if child not in SKIPPED_DIRECTORIES and child[0] != "."]
        files += [Path(directory, name) for name in names if name.endswith(".rs") and not TEST_FILE.fullmatch(name)]
    return "\n".join(COMMENT.sub("", TEST_MODULE.sub("", file.read_text(encoding="utf-8"))) for file in files)
