"""Ports, processes and polling for the Python suites, each of which has a symbolic link to this package."""

from .plugin_cache import share_plugin_cache
from .polling import wait_for
from .ports import free_port
from .processes import spawn

__all__ = ["free_port", "share_plugin_cache", "spawn", "wait_for"]
