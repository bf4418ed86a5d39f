"""Runs the examples of the manual: `tests/python tests/docs PIKO [PAGE...]`. README.md describes the markers."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from itertools import takewhile
from pathlib import Path

from examples import Command, Config, File, Step, parse
from shell import ExampleError, Shell
from testkit import share_plugin_cache

ROOT = Path(__file__).resolve().parents[2]
# A private network gives each page the documented ports and keeps its traffic away from the host.
NAMESPACE = ["unshare", "--net", "--map-root-user", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"


def has_namespaces() -> bool:
    if not shutil.which("unshare", path=SEARCH_PATH):
        return False
    return subprocess.run([*NAMESPACE, "true"], env={"PATH": SEARCH_PATH}, capture_output=True).returncode == 0


def before_first_command(steps: list[Step]) -> list[Step]:
    """Return the steps that need no namespace. Any later one may read a file that a command has written."""
    return list(takewhile(lambda step: not isinstance(step, Command), steps))


def run_step(step: Step, shell: Shell, directory: Path) -> None:
    if isinstance(step, File):
        path = directory / step.name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(step.text)
    elif isinstance(step, Config):
        (directory / "fragment.yaml").write_text(step.text)
        shell.run(Command(step.line, f"piko config check --kind {step.kind} fragment.yaml"), retry=False)
    elif "-m http.server" in step.text and "--directory" not in step.text:
        raise ExampleError("this publishes the reader's current directory: add --directory")
    else:
        shell.run(step)


def compile_plugins(piko: Path, steps: list[Step]) -> None:
    """Fill the shared cache, because a debug build on a busy machine can exceed a command's deadline to compile one."""
    for plugin in {name for step in steps for name in re.findall(r"builtin:[a-z-]+", step.text)}:
        subprocess.run([piko, "plugin", "check", plugin], check=True, stdout=subprocess.DEVNULL)


def run_page(page: Path, steps: list[Step], piko: Path, isolated: bool) -> str | None:
    """Run the steps of one page in a fresh directory, and return the first failure."""
    if isolated:
        compile_plugins(piko, steps)
    with tempfile.TemporaryDirectory(prefix="piko-docs-") as temporary:
        home = Path(temporary)
        directory = home / "work"
        directory.mkdir()
        share_plugin_cache(home / ".cache")
        (home / "bin").mkdir()
        (home / "bin/piko").symlink_to(piko)
        for name in ("config", "plugins"):
            (directory / name).symlink_to(ROOT / name)
        env = {"PATH": f"{home}/bin:{SEARCH_PATH}", "HOME": str(home), "LC_ALL": "C.UTF-8"}
        with Shell(NAMESPACE if isolated else [], directory, home, env) as shell:
            for step in steps:
                try:
                    run_step(step, shell, directory)
                except ExampleError as error:
                    return f"{os.path.relpath(page, ROOT)}:{step.line}: {error}"
    return None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("piko", type=Path, help="the binary to test")
    parser.add_argument("pages", type=Path, nargs="*", help="default: README.md and all of docs/")
    args = parser.parse_args()
    piko = args.piko.resolve(strict=True)
    paths = args.pages or [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]
    pages = {path: steps for path in paths if (steps := parse(path))}
    if not pages:
        sys.exit("no marked examples found")

    isolated = has_namespaces()
    runnable = pages if isolated else {page: before_first_command(steps) for page, steps in pages.items()}
    with ThreadPoolExecutor(max_workers=4) as pool:
        results = pool.map(lambda page: run_page(page, runnable[page], piko, isolated), pages)
        failures = {page: failure for page, failure in zip(pages, results, strict=True) if failure}
    for failure in failures.values():
        print(failure, end="\n\n")
    skipped = [page for page in pages if runnable[page] != pages[page] and page not in failures]
    if skipped:
        print(f"SKIPPED tests/docs: the commands of {len(skipped)} pages need `ip`, and root or user namespaces")
    print(f"{len(pages) - len(failures) - len(skipped)} of {len(pages)} pages passed")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
