"""Polling with a deadline."""

import http.client
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def wait_for(
    what: str,
    probe: Callable[[], T | None],
    interval: float = 0.05,
    timeout: float = 120,
    ignore: tuple[type[Exception], ...] = (OSError, http.client.HTTPException),
    error: Callable[[str], BaseException] = AssertionError,
) -> T:
    """Return the first true result of `probe`, or raise `error`. Exceptions in `ignore` count as false."""
    deadline, last = time.monotonic() + timeout, ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except ignore as cause:
            last = f": {cause}"
        time.sleep(interval)
    raise error(f"timed out waiting for {what}{last}")
