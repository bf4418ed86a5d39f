"""Background processes."""

import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any


def spawn(stack: ExitStack, log: Path | str, *command: object, **options: Any) -> subprocess.Popen[bytes]:
    """Start a process that appends its output to `log`, and is killed when `stack` closes."""
    with open(log, "ab") as output:
        options = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output, **options}
        process = stack.enter_context(subprocess.Popen(list(map(str, command)), **options))
    stack.callback(process.kill)
    return process
