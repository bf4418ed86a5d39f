"""What the Python suites share. `tests/python` puts this package on the search path."""

from .plugin_cache import share_plugin_cache
from .polling import wait_for
from .ports import free_port
from .processes import spawn

__all__ = ["free_port", "share_plugin_cache", "spawn", "wait_for"]
