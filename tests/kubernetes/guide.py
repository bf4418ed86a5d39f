"""The code blocks of the Kubernetes guides, so that the scenarios run what a reader would copy."""

import re

from testkit.daemons import check
from testkit.program import ROOT

GUIDE = ROOT / "docs/guides/kubernetes.md"


def block(language, containing, page):
    found = [text for text in re.findall(rf"```{language}\n(.*?)```", page.read_text(), re.S) if containing in text]
    check(len(found) == 1, f"{page.name} has {len(found)} {language} blocks with {containing!r}; expected one")
    return found[0]


def commands(containing, page=GUIDE):
    return block("shell", containing, page)


def values(containing, page=GUIDE):
    # Imported late, so that the sandbox can report that it is missing.
    import yaml

    return yaml.safe_load(block("yaml", containing, page))
