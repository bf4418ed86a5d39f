"""Error codes, as in the `x-piko-error` header and in JSON error bodies.

Most codes take a specific fault to provoke, so a code counts as present while it is a string
literal in non-test code. New codes are discovered from the headings of the error reference.
"""

import re

import snapshot
from sources import rust_code
from testkit.program import ROOT


def _documented() -> set[str]:
    codes: set[str] = set()
    for page in (ROOT / "docs").rglob("error*.md"):
        for heading in re.findall(r"^#+ (`.*)", page.read_text(encoding="utf-8"), re.MULTILINE):
            codes.update(re.findall(r"`([a-z0-9_]+)`", heading))
    return codes


def collect() -> set[str]:
    """Return the recorded or documented codes that the sources still contain."""
    return {code for code in snapshot.read("error-codes") | _documented() if f'"{code}"' in rust_code()}
