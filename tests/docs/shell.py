"""One Bash session per page, so that variables and background jobs carry over between code blocks."""

import os
import select
import shlex
import signal
import subprocess
import time
from pathlib import Path

from examples import Command

# Only reached when an example is broken; generous so that a loaded machine does not fail the test.
DEADLINE_SECONDS = 60
RETRY_PAUSE_SECONDS = 0.2


class ExampleError(Exception):
    pass


class Shell:
    def __init__(self, wrapper: list[str], directory: Path, scratch: Path, env: dict[str, str]) -> None:
        self.stdout, self.stderr, self.log = (scratch / name for name in ("stdout", "stderr", "background.log"))
        self.log.touch()
        self.process = subprocess.Popen(
            [*wrapper, "bash", "-o", "pipefail"],
            cwd=directory,
            env=env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,
        )

    def __enter__(self) -> "Shell":
        return self

    def __exit__(self, *_: object) -> None:
        # Background jobs share the shell's process group.
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()

    def run(self, command: Command, retry: bool = True) -> None:
        """Run a command until it succeeds with the documented output: earlier jobs may still be starting."""
        stdout, stderr, log = (shlex.quote(str(path)) for path in (self.stdout, self.stderr, self.log))
        if command.is_background:
            self.execute(command, f">>{log} 2>&1")
            return
        deadline = time.monotonic() + DEADLINE_SECONDS
        while True:
            status = self.execute(command, f">{stdout} 2>{stderr}")
            if status == 0 and command.matches(self.stdout.read_text()):
                return
            if not retry or time.monotonic() > deadline:
                raise ExampleError(self.describe(command, status))
            time.sleep(RETRY_PAUSE_SECONDS)

    def execute(self, command: Command, redirection: str) -> int:
        assert self.process.stdin and self.process.stdout
        self.process.stdin.write(f"{{ {command.text}\n}} </dev/null {redirection}; echo $?\n".encode())
        if not select.select([self.process.stdout], [], [], DEADLINE_SECONDS)[0]:
            raise ExampleError(f"`{command.text}` did not finish")
        status = self.process.stdout.readline()
        if not status:
            raise ExampleError(f"`{command.text}` ended the shell")
        return int(status)

    def describe(self, command: Command, status: int) -> str:
        sections = {
            "expected": command.expected,
            "stdout": self.stdout.read_text().splitlines(),
            "stderr": self.stderr.read_text().splitlines(),
            "background jobs": self.log.read_text().splitlines()[-10:],
        }
        details = [f"--- {title}\n" + "\n".join(lines) for title, lines in sections.items() if lines]
        return "\n".join([f"`{command.text}` exited with {status}", *details])
