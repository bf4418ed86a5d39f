"""The declarations of the plugin contracts in `wit/`.

A built plugin links only if each function that it imports or exports still has the same types. The released plugins
do not use every function, so the declarations are compared too.
"""

import re
from collections.abc import Iterator

from testkit.program import ROOT

COMMENT = re.compile(r"//.*")
# A type is one declaration, because a new field, case or flag also breaks the plugins that use it.
TOKEN = re.compile(
    r"""
      (?:interface|resource|world)\ (?P<opens>\S+)\ \{
    | (?P<closes>\})
    | use\ [^;]*;
    | (?P<declaration>(?:record|variant|enum|flags)\ [^}]*\} | [^\s;][^;]*;)
    """,
    re.VERBOSE,
)


def _declarations(text: str) -> Iterator[str]:
    """Yield each declaration of a WIT file, after the names of its package and of the blocks around it."""
    package, _, body = " ".join(COMMENT.sub("", text).split()).removeprefix("package ").partition(";")
    scope = [package]
    for token in TOKEN.finditer(body):
        if token["opens"]:
            scope.append(token["opens"])
        elif token["closes"]:
            scope.pop()
        elif token["declaration"]:
            yield " ".join([*scope, token["declaration"].replace(", }", " }")])


def collect() -> set[str]:
    """Return the declarations of every contract version."""
    return {item for path in ROOT.glob("wit/**/*.wit") for item in _declarations(path.read_text(encoding="utf-8"))}
