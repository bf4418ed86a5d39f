"""Commands, flags and their enumerated values, taken from the generated bash completions.

The completion script lists hidden commands, short flags and visible aliases, and has no help text.
"""

import re
from collections.abc import Iterator

from testkit.program import Program

TRANSITION = re.compile(r'^\s+(\w+),([\w-]+)\)\n\s+cmd="(\w+)"', re.MULTILINE)
STATE = re.compile(r'^\s+(\w+)\)\n\s+opts="([^"]*)"(.*?)\besac$', re.MULTILINE | re.DOTALL)
OPTION_VALUES = re.compile(r'^\s+(-[\w.-]+)\)\n\s+COMPREPLY=\(\$\(compgen -W "([^"]*)"', re.MULTILINE)
OPTION = re.compile(r"^\s+(-[\w.-]+)\)$", re.MULTILINE)


def collect(piko: Program) -> set[str]:
    """Return the command-line surface."""
    script = piko.output("completions", "bash")
    children: dict[str, dict[str, str]] = {}
    for parent, word, child in TRANSITION.findall(script):
        children.setdefault(parent, {})[word] = child
    states = {state: (words.split(), body) for state, words, body in STATE.findall(script)}

    def walk(state: str, command: str) -> Iterator[str]:
        words, body = states[state]
        subcommands = children.get(state, {})
        takes_value = set(OPTION.findall(body))
        yield command
        for word in words:
            # Besides flags, the list has subcommands, values of positionals and their placeholders.
            if word not in subcommands and word[0] not in "<[":
                yield f"{command} {word}" + ("=VALUE" if word in takes_value else "")
        for option, values in OPTION_VALUES.findall(body):
            yield from (f"{command} {option}={value}" for value in values.split())
        for word, child in subcommands.items():
            if word != "help":
                yield from walk(child, f"{command} {word}")

    return set(walk("piko", "piko"))
