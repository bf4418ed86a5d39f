"""The change that empties a file or cuts it short, and then reloads or restarts the node."""

import enum
import signal
from collections.abc import Callable
from dataclasses import dataclass

from attempts import Request
from credentials import Token
from lab import CONFIG_FLAG, Lab
from testkit import wait_for
from testkit.program import CheckError

ADMIN_TOKEN = Token("admin.key", ("--admin", "write"))
# The key is a flag, so that the admin port keeps it whichever file is damaged.
ADMIN_FLAG = "--admin.auth.jwks.endpoint=file://admin.key.jwks.json"


class Trigger(enum.Enum):
    SIGNAL = "a reload by SIGHUP"
    COMMAND = "a reload through the admin port"
    RESTART = "a restart"


RELOADS = (Trigger.SIGNAL, Trigger.COMMAND)


@dataclass(frozen=True)
class Damage:
    file: str
    # The text that replaces the file, or the fraction of the file that remains.
    remainder: str | float
    trigger: Trigger
    flags: tuple[str, ...]
    # After a restart, this connects the agents again. Without them, an open endpoint would look closed.
    start_agents: Callable[[Lab], None]

    def __str__(self) -> str:
        if isinstance(self.remainder, str):
            return f"{self.file} is replaced with {self.remainder!r} before {self.trigger.value}"
        return f"{self.file} is cut to {self.remainder:.0%} of its length before {self.trigger.value}"

    def apply(self, lab: Lab) -> bool:
        if self.trigger is Trigger.RESTART:
            lab.nodes["a"].kill()
        path = lab.path(self.file)
        text = path.read_text().rstrip()
        path.write_text(self.remainder if isinstance(self.remainder, str) else text[: int(len(text) * self.remainder)])
        if self.trigger is Trigger.RESTART:
            return self.restart(lab)
        self.reload(lab)
        return True

    def restart(self, lab: Lab) -> bool:
        if lab.launch_node(CONFIG_FLAG, *self.flags):
            self.start_agents(lab)
            return True
        node = lab.nodes["a"]
        if node.child.returncode < 0 or "panicked" in node.log():
            raise CheckError(f"the node has crashed after {self}:\n{node.log()}")
        return False

    def reload(self, lab: Lab) -> None:
        """Return once the node has applied or refused its files."""
        node = lab.nodes["a"]
        start = len(node.log())
        if self.trigger is Trigger.SIGNAL:
            node.child.send_signal(signal.SIGHUP)
        else:
            Request("localhost", "/reload", "POST", (("Authorization", ADMIN_TOKEN),), port="admin").perform(lab)
        results = ('"reloaded"', "reload: configuration refused")
        wait_for("the reload", lambda: any(result in node.log()[start:] for result in results), error=CheckError)
