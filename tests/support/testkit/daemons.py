"""Commands, background processes and polling for the suites that run in the sandbox."""

import http.client
import json
import subprocess
import sys

from . import polling
from .program import CheckError

# An upper bound for any one step, far above what a loaded machine needs.
TIMEOUT = 420
NETWORK_ERRORS = (OSError, http.client.HTTPException)


def check(condition, message):
    if not condition:
        raise CheckError(message)


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(words, capture_output=True, text=True, timeout=TIMEOUT, **options)
    except subprocess.TimeoutExpired:
        raise CheckError(f"timed out: {' '.join(words)}") from None
    check(done.returncode == 0, f"{' '.join(words)}: {(done.stderr or done.stdout).strip()}")
    return done.stdout


def wait_for(what, probe, interval=0.5):
    """Polls until `probe` returns a true value. Its errors count as false."""
    return polling.wait_for(what, probe, interval, TIMEOUT, ignore=(CheckError, *NETWORK_ERRORS), error=CheckError)


class Daemons:
    """Background processes with their files and logs. They end with the sandbox."""

    def __init__(self, scratch):
        self.scratch = scratch
        self.logs = scratch / "logs"
        self.logs.mkdir()
        self.running = {}

    def write(self, name, content):
        """Writes text, or anything else as JSON, and returns the path."""
        path = self.scratch / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def start(self, name, *command, **options):
        with (self.logs / f"{name}.log").open("a") as log:
            self.running[name] = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log, **options)
        return self.running[name]

    def log(self, name):
        return (self.logs / f"{name}.log").read_text(errors="replace")

    def ensure_running(self):
        """Exits if one has stopped, because no result can be trusted after that."""
        for name, process in list(self.running.items()):
            if process.poll() is not None:
                sys.exit(f"{name} exited with {process.returncode}:\n{self.log(name)[-3000:]}")
