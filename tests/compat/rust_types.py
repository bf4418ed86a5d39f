"""The public Rust types to which a field or a variant cannot be added without breaking a program.

The sources are read as text. Starting at what a library exports, the search follows public fields, variants and method
signatures into the other crates of the workspace.
"""

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import snapshot
from sources import TEST_FILE, TEST_MODULE
from testkit.program import ROOT

LIBRARIES = ("piko_agent", "piko_gateway", "piko_plugin")
MANIFESTS = ("*/Cargo.toml", "crates/*/Cargo.toml", "plugins/sdk/Cargo.toml")
NOT_CODE = re.compile(r"""//[^\n]*|r(#+)".*?"\1|"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)'""", re.DOTALL)
# These rely on rustfmt: an item ends on its first line, or at a brace in the first column.
TYPE = re.compile(r"^pub (struct|enum) (\w+)([^\n]*[;}]$|.*?^[})])", re.MULTILINE | re.DOTALL)
IMPL = re.compile(r"^impl(?:<[^\n]*?>)? (\w+)(?:<[^\n]*>)? \{$(.*?)^\}", re.MULTILINE | re.DOTALL)
SIGNATURE = re.compile(r"\bpub (?:const |async )*fn [^{;]*")
EXPORT = re.compile(r"^ *pub (?:use|type) [^;]*", re.MULTILINE)
NAME = re.compile(r"(?:\b(piko_\w+)::(?:[a-z_]\w*::)*)?\b([A-Z]\w*)")


@dataclass(frozen=True)
class File:
    """A source file without comments, literals and tests."""

    crate: str
    path: Path
    code: str

    def mentions(self, code: str) -> Iterator[tuple[str, str]]:
        """Yield the crate and the name of each type in a part of this file."""
        for crate, name in NAME.findall(code):
            imported = re.search(rf"\buse (\w+)::[^;]*\b{name}\b", self.code)
            source = imported[1] if imported else "crate"
            is_own = source in ("crate", "super", "self") or f"mod {source};" in self.code
            yield crate or (self.crate if is_own else source), name


@dataclass(frozen=True)
class Type:
    """The definition of a public struct or enum."""

    file: File
    kind: str
    name: str
    attributes: str
    body: str

    def fields(self) -> list[str]:
        """Return the fields of a struct, each with its visibility."""
        body, nested = re.sub(r"^[^{(]*[{(]|[})];?$", "", self.body.replace("->", "")), 1
        body = re.sub(r"#\[.*?\]$", "", body, flags=re.MULTILINE | re.DOTALL)
        while nested:
            body, nested = re.subn(r"[<(\[]([^<>()\[\]]*)[>)\]]", lambda inner: f"'{inner[1].replace(',', ' ')}'", body)
        return [field.strip() for field in body.strip("; ").split(",") if field.strip()]

    def is_exhaustive(self) -> bool:
        """Whether another crate can list all its variants or fields."""
        is_open = self.kind == "enum" or all(field.startswith("pub ") for field in self.fields())
        return is_open and "#[non_exhaustive]" not in self.attributes

    def interface(self) -> str:
        """Return the part of the definition that other crates see."""
        return self.body if self.kind == "enum" else " ".join(f for f in self.fields() if f.startswith("pub "))


@cache
def _crates(root: Path) -> dict[str, list[File]]:
    crates: dict[str, list[File]] = {}
    for manifest in (path for pattern in MANIFESTS for path in root.glob(pattern)):
        name = tomllib.loads(manifest.read_text(encoding="utf-8")).get("package", {}).get("name", "").replace("-", "_")
        paths = sorted(path for path in manifest.parent.glob("src/**/*.rs") if not TEST_FILE.fullmatch(path.name))
        texts = (TEST_MODULE.sub("", path.read_text(encoding="utf-8")) for path in paths)
        crates[name] = [File(name, path, NOT_CODE.sub("", text)) for path, text in zip(paths, texts, strict=True)]
    return crates


@cache
def _definitions(file: File) -> list[Type]:
    def attributes(end: int) -> str:
        return file.code[max(file.code.rfind(mark, 0, end) for mark in ("}\n", ";\n")) + 1 : end]

    return [Type(file, found[1], found[2], attributes(found.start()), found[3]) for found in TYPE.finditer(file.code)]


@cache
def _methods(file: File) -> list[tuple[str, str]]:
    """Return the public signatures of each `impl` block, with its type."""
    return [(of, " ".join(SIGNATURE.findall(body))) for of, body in IMPL.findall(file.code)]


@cache
def _aliases(file: File) -> list[str]:
    return EXPORT.findall(file.code)


def _exports(files: list[File], module: File) -> Iterator[tuple[str, str]]:
    """Yield the types that a module and its public children name."""
    yield from ((module.crate, found.name) for found in _definitions(module))
    yield from module.mentions(" ".join(_aliases(module) + SIGNATURE.findall(IMPL.sub("", module.code))))
    for child in re.findall(r"^pub mod (\w+);", module.code, re.MULTILINE):
        paths = (module.path.parent / f"{child}.rs", module.path.parent / child / "mod.rs")
        yield from (export for file in files if file.path in paths for export in _exports(files, file))


def public_types(root: Path, library: str) -> Iterator[Type]:
    """Yield the types of the workspace that a user of the library can reach."""
    crates = _crates(root)
    pending = list(_exports(crates[library], next(file for file in crates[library] if file.path.name == "lib.rs")))
    seen: set[tuple[str, str]] = set()
    while pending:
        crate, name = pending.pop()
        if (crate, name) in seen:
            continue
        seen.add((crate, name))
        for file in (file for file in crates.get(crate, []) if name in file.code):
            for found in (found for found in _definitions(file) if found.name == name):
                yield found
                pending += file.mentions(found.interface())
            pending += file.mentions(" ".join(signatures for of, signatures in _methods(file) if of == name))
            for export in _aliases(file):
                if re.match(rf"\s*pub type {name}\b", export):
                    pending += file.mentions(export)
                elif re.search(rf"\b{name}\b", export):
                    pending += file.mentions(name)


def collect(root: Path) -> tuple[set[str], set[str]]:
    """Return the exhaustive types and the others, each with its library. A renamed type has its former name."""
    aliases = " ".join(alias for files in _crates(root).values() for file in files for alias in _aliases(file))
    former = dict(re.findall(r"\b([A-Z]\w*) as ([A-Z]\w*)", aliases))
    exhaustive: set[str] = set()
    others: set[str] = set()
    for library in LIBRARIES:
        for found in public_types(root, library):
            (exhaustive if found.is_exhaustive() else others).add(f"{library} {former.get(found.name, found.name)}")
    return exhaustive, others - exhaustive


def check(root: Path = ROOT) -> Iterator[str]:
    """Yield a message for each new type that is exhaustive, and each released one that no longer is."""
    released = snapshot.read("exhaustive-types")
    exhaustive, others = collect(root)
    yield from (f"{item}: a new public type must be #[non_exhaustive]" for item in sorted(exhaustive - released))
    yield from (f"{item}: was released as exhaustive, and must stay so" for item in sorted(others & released))
