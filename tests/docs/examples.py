"""Parser for the marked code blocks of a Markdown page."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

MARKER = re.compile(r"^<!-- test\b", re.MULTILINE)
BLOCK = re.compile(r"^<!-- test(?:: (file|config) (\S+))? -->\n```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@dataclass
class File:
    line: int
    name: str
    text: str


@dataclass
class Config:
    line: int
    kind: str
    text: str


@dataclass
class Command:
    line: int
    text: str
    expected: list[str] = field(default_factory=list)

    @property
    def is_background(self) -> bool:
        return re.search(r"&\s*(#.*)?$", self.text) is not None

    def matches(self, output: str) -> bool:
        """Compare with the documented output. `...` matches any text, and the amount of whitespace is ignored."""
        if not self.expected:
            return True
        literals = " ".join(self.expected).split("...")
        pattern = ".*".join(re.escape(" ".join(literal.split())) for literal in literals)
        return re.fullmatch(pattern, " ".join(output.split())) is not None


Step = File | Config | Command


def parse_commands(text: str, first_line: int, prompt: str) -> list[Command]:
    commands: list[Command] = []
    for number, line in enumerate(text.splitlines(), first_line):
        if commands and commands[-1].text.endswith("\\"):
            commands[-1].text += f"\n{line}"
        elif not line.startswith(prompt):
            commands[-1].expected.append(line)
        elif line.strip() and not line.startswith("#"):
            commands.append(Command(number, line.removeprefix(prompt)))
    return commands


def parse_block(block: re.Match[str]) -> Iterator[Step]:
    directive, argument, language, text = block.groups()
    line = block.string.count("\n", 0, block.start(4)) + 1
    if directive == "file":
        yield File(line, argument, text)
    elif directive == "config":
        yield Config(line, argument, text)
    else:
        yield from parse_commands(text, line, "$ " if language == "console" else "")


def parse(page: Path) -> list[Step]:
    text = page.read_text(encoding="utf-8")
    blocks = list(BLOCK.finditer(text))
    if len(blocks) != len(MARKER.findall(text)):
        raise SystemExit(f"{page}: a test marker is malformed or is not directly followed by a code block")
    return [step for block in blocks for step in parse_block(block)]
