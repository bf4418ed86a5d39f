"""A command on a terminal, with a user who types the password when sudo asks for it."""

import os
import select
import shlex
import subprocess
import sys

from machine import PASSWORD, USER, Machine

PROMPT = f"[sudo] password for {USER}: "
# Only a hung command is silent for this long.
MAX_SILENCE_SECONDS = 1800


class Terminal:
    def __init__(self, machine: Machine, command: str) -> None:
        print(f"$ {command}", flush=True)
        self.command, self.output, self.prompts = command, "", 0
        script = machine.command(f"exec script --quiet --return --command {shlex.quote(command)} /dev/null")
        self.process = subprocess.Popen(script, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def type(self, text: str) -> None:
        self.process.stdin.write(text.encode())

    def expect(self, text: str) -> None:
        while text not in self.output:
            assert self._read(), f"`{self.command}` exited without printing {text!r}"

    def wait(self) -> int:
        while self._read():
            pass
        return self.process.wait()

    def _read(self) -> bool:
        assert select.select([self.process.stdout], [], [], MAX_SILENCE_SECONDS)[0], f"`{self.command}` hangs"
        data = os.read(self.process.stdout.fileno(), 1 << 16)
        text = data.decode(errors="replace").replace("\r", "")
        self.output += text
        # Indented, because the machine's skips are not those of this suite.
        sys.stdout.write(text.replace("\n", "\n    "))
        sys.stdout.flush()
        if self.output.count(PROMPT) > self.prompts:
            self.prompts += 1
            self.type(f"{PASSWORD}\n")
        return bool(data)
