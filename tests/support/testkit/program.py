"""The binary under test, run in a scratch directory with a clean environment."""

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from .plugin_cache import share_plugin_cache

ROOT = Path(__file__).resolve().parents[3]
# An upper bound for a hung process or request, far above anything a loaded machine needs.
TIMEOUT = 120.0


class CheckError(Exception):
    """A failure that prevents a check from completing."""


@dataclass(frozen=True)
class Program:
    """A `piko` binary and its working directory."""

    binary: Path
    scratch: Path

    def link_plugin_cache(self) -> None:
        """Point the default location of compiled plugins at the shared cache."""
        share_plugin_cache(self.scratch)

    def environment(self, extra: Mapping[str, str] | None = None) -> dict[str, str]:
        """Return an environment without the caller's settings, proxies or caches."""
        home = str(self.scratch)
        return {"PATH": os.defpath, "HOME": home, "XDG_CACHE_HOME": home, "NO_COLOR": "1", **(extra or {})}

    def run(self, *args: str, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """Run a command to completion, whatever its exit code."""
        return subprocess.run(
            [self.binary, *args],
            cwd=self.scratch,
            env=self.environment(env),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            timeout=TIMEOUT,
            check=False,
        )

    def output(self, *args: str, env: Mapping[str, str] | None = None) -> str:
        """Return the standard output of a command that must succeed."""
        result = self.run(*args, env=env)
        if result.returncode != 0:
            command = " ".join(args[:4])
            raise CheckError(f"`piko {command}` exited with {result.returncode}: {result.stderr.strip()}")
        return result.stdout

    def write(self, name: str, text: str) -> str:
        """Create a private file in the scratch directory and return its path."""
        path = self.scratch / name
        path.touch(mode=0o600)
        path.write_text(text, encoding="utf-8")
        return str(path)
