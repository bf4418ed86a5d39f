"""Ports, processes and polling for the Python suites, each of which has a symbolic link to this package."""

from .polling import wait_for
from .ports import free_port
from .processes import spawn

__all__ = ["free_port", "spawn", "wait_for"]
