"""Errors from the node, and the text of uncaught exceptions."""

import traceback
from collections.abc import Callable
from typing import ParamSpec, TypeVar

from componentize_py_types import Err

P = ParamSpec("P")
T = TypeVar("T")
MAX_FRAMES = 5


class Error(Exception):
    """The node refused an edit, or a backend or store operation failed."""

    def __init__(self, operation: str, code: str) -> None:
        super().__init__(f"{operation}: {code}")
        self.code = code
        """The contract's name for the error, such as `timeout` or `invalid-name`."""


def attempt(operation: str, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a fallible import."""
    try:
        return function(*args, **kwargs)
    except Err as error:
        raise Error(operation, error.value.name.lower().replace("_", "-")) from None


def describe(error: BaseException) -> str:
    """Return an exception's message and its innermost positions outside the SDK."""
    frames = [
        f"{frame.f_code.co_filename.rpartition('/')[2]}:{line}"
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__package__") != __package__
    ]
    message = " at ".join([f"{type(error).__name__}: {error}", *frames[::-1][:MAX_FRAMES]])
    return message.encode(errors="replace").decode()
