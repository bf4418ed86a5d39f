"""Run the same jobs with every SDK, on a node with default limits.

Usage: PYTHONPATH=tests/plugins tests/python -m conformance [LANG...] [JOB...]

PIKO               An optimized piko (bin/piko). A debug build takes minutes to compile each component.
CONFORMANCE_CACHE  The directory for toolchains and built components (.cache/conformance).
TARGET             Rust's target (wasm32-wasip2), or wasm32-unknown-unknown.
"""

import contextlib
import resource
import sys
import tempfile
import time
import traceback

from .components import LANGUAGES
from .jobs import JOBS


def passes(lang, name):
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            status, summary = "ok", JOBS[name](lang) or ""
        except Exception as error:
            traceback.print_exc()
            status, summary = "FAIL", f"{error!r:.300}"
    print(f"{status:4} {lang} {name} ({time.monotonic() - started:.0f} s) {summary}", flush=True)
    return status == "ok"


def main():
    names = sys.argv[1:]
    if unknown := set(names) - {*LANGUAGES, *JOBS}:
        jobs = "\n".join(f"{name:18} {job.__doc__}" for name, job in JOBS.items())
        sys.exit(f"{__doc__}\nunknown name {unknown.pop()}: expected {', '.join(LANGUAGES)} or a job:\n\n{jobs}")
    # Each held stream takes two sockets here.
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(limit, 65536), limit))
    languages, jobs = ([name for name in known if name in names] or known for known in (LANGUAGES, JOBS))
    if failed := [f"{lang} {name}" for lang in languages for name in jobs if not passes(lang, name)]:
        sys.exit(f"failed: {', '.join(failed)}")


main()
