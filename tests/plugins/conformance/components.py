"""The probes, built with a language's template and SDK, and cached by the digest of their inputs."""

import hashlib
import os
import re
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

from harness import ROOT

PROBES = Path(__file__).resolve().parent / "probes"
CACHE = Path(os.environ.get("CONFORMANCE_CACHE", ROOT / ".cache/conformance")).resolve()
TARGET = os.environ.get("TARGET", "wasm32-wasip2")
# 0.4.0.
RELEASE = "7068887a"


class Language(NamedTuple):
    # As in the SDK's directory and the guide's code blocks.
    name: str
    source: str
    template: tuple[str, ...]
    toolchain: str
    detect: str
    build: str


LANGUAGES = {
    "rust": Language(
        "rust",
        "src/lib.rs",
        ("Cargo.toml.in", "Cargo.lock.in"),
        f"Rust with `rustup target add {TARGET}`",
        f'test -d "$(rustc --print target-libdir --target {TARGET})"',
        f"""cargo build --quiet --release --target-dir target --target {TARGET} \
              --config 'target.{TARGET}.linker="wasm-component-ld"'
            cp target/{TARGET}/release/hello.wasm .""",
    ),
    "go": Language("go", "plugin.go", ("go.mod",), "Go 1.27", "go version", "go tool piko-build hello.wasm"),
    "ts": Language(
        "typescript",
        "plugin.ts",
        ("package.json.in", "package-lock.json.in", "tsconfig.json.in"),
        "Node.js 26 with npm",
        "command -v node && command -v npm",
        """test node_modules/.package-lock.json -nt package-lock.json || npm ci --silent --no-audit --no-fund
           npm run --silent build""",
    ),
    "python": Language(
        "python",
        "plugin.py",
        ("Makefile", "requirements.txt"),
        "Make and Python 3.15 with venv",
        "command -v make && python3 -c 'import ensurepip'",
        "make --silent",
    ),
}


def git(*args):
    return subprocess.check_output(["git", *args], cwd=ROOT)


def read(path, commit):
    return git("show", f"{commit}:{path}") if commit else (ROOT / path).read_bytes()


def probe(lang):
    return (PROBES / Path(LANGUAGES[lang].source).name).read_text()


def sdk_files(lang, commit=None):
    """Return an SDK's files by their path in a project."""
    folder = f"plugins/sdk-{LANGUAGES[lang].name}/"
    command = ("ls-tree", "-r", "--name-only", commit) if commit else ("ls-files", "-co", "--exclude-standard")
    names = [path.removeprefix(folder) for path in git(*command, folder).decode().splitlines()]
    return {f"sdk/{name}": read(folder + name, commit) for name in names if not name.startswith(("wit", "tests/"))}


def project_files(lang, commit):
    language, files = LANGUAGES[lang], sdk_files(lang, commit)
    # Without comments, so that editing one rebuilds nothing.
    files["sdk/wit/plugin.wit"] = re.sub(rb" *///.*\n", b"", read("wit/0.2/plugin.wit", commit))
    for name in language.template:
        text = read(f"src/commands/plugin/templates/{lang}/{name}", commit)
        text = text.replace(b"{{source}}", language.source.encode())
        files[name.removesuffix(".in")] = re.sub(rb"{{(name|ident)}}", b"hello", text)
    source = re.sub(r"(?s)begin since 0\.4\.0.*?end since 0\.4\.0", "", probe(lang)) if commit else probe(lang)
    return files | {language.source: source.encode()}


def component(lang, commit=None):
    """Return the path of a probe that was built with the SDK of a commit, or of the working tree."""
    language, files = LANGUAGES[lang], project_files(lang, commit)
    digest = hashlib.sha256(repr((sorted(files.items()), language.build)).encode()).hexdigest()
    prefix, project = f"{lang}-{commit or 'current'}", CACHE / lang
    cached = CACHE / f"{prefix}-{digest[:12]}.wasm"
    if cached.exists():
        return cached
    shutil.rmtree(project / "sdk", ignore_errors=True)
    for name, contents in files.items():
        path = project / name
        path.parent.mkdir(parents=True, exist_ok=True)
        # An untouched manifest keeps its installed packages.
        if not path.exists() or path.read_bytes() != contents:
            path.write_bytes(contents)
    if subprocess.run(language.detect, shell=True, cwd=project, capture_output=True).returncode:
        raise RuntimeError(f"missing toolchain: install {language.toolchain}")
    subprocess.check_call(["sh", "-ec", language.build], cwd=project)
    for stale in CACHE.glob(f"{prefix}-*.wasm"):
        stale.unlink()
    return (project / "hello.wasm").rename(cached)
