"""The cache of compiled plugins, which all suites share: a debug build takes seconds to compile each."""

import os
from pathlib import Path


def share_plugin_cache(cache_home: Path) -> None:
    """Link the user's plugin cache, which the end-to-end tests fill, into the cache directory of a test."""
    shared = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "piko/plugins")
    shared.mkdir(mode=0o700, parents=True, exist_ok=True)
    (cache_home / "piko").mkdir(mode=0o700, parents=True)
    (cache_home / "piko/plugins").symlink_to(shared)
