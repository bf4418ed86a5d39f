"""Configuration keys, their enumerated values and their environment variables."""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from testkit.program import Program

KINDS = ("server", "agent", "forward")
YAML_LINE = re.compile(r"( *)(\w+):(?: +(.*?))?(?: +# .*)?")


def variable(key: str) -> str:
    """Return the environment variable of a key."""
    return "PIKO_" + key.replace(".", "_").upper()


def flag(key: str) -> str:
    """Return the flag of a key."""
    return "--" + key.replace("_", "-")


def flatten(text: str) -> dict[str, str]:
    """Map dotted keys to values in the YAML subset that `piko config print` writes."""
    values = {}
    path: list[str] = []
    # The keys of a list's items have no dotted name.
    for line in re.sub(r"^( *)- .*\n(?:\1  .*\n)*", "", text, flags=re.MULTILINE).splitlines():
        if match := YAML_LINE.fullmatch(line):
            indent, name, value = match.groups()
            path[len(indent) // 2 :] = [name]
            if value:
                values[".".join(path)] = json.loads(value) if value.startswith('"') else value
    return values


def is_scalar(value: str) -> bool:
    """Return whether a flattened value can be passed unchanged as a flag or variable."""
    return value != "null" and not value.startswith(("[", "{"))


def effective(piko: Program, kind: str, *flags: str, env: Mapping[str, str] | None = None) -> str:
    """Return the effective configuration, in which comments name the origin of each value."""
    return piko.output("config", "print", "--effective", kind, "--", *flags, env=env)


def _schema_items(root: dict[str, Any], schema: dict[str, Any], path: str) -> Iterator[str]:
    if "$ref" in schema:
        yield from _schema_items(root, root["$defs"][schema["$ref"].rpartition("/")[2]], path)
    for keyword in ("anyOf", "oneOf", "allOf"):
        for branch in schema.get(keyword, []):
            yield from _schema_items(root, branch, path)
    for value in [*schema.get("enum", []), schema.get("const")]:
        if value is not None:
            yield f"{path}={value}"
    for name, child in schema.get("properties", {}).items():
        key = f"{path}.{name}" if path else name
        yield key
        yield from _schema_items(root, child, key)
    for keyword, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(schema.get(keyword), dict):
            yield from _schema_items(root, schema[keyword], path + suffix)


def collect_keys(piko: Program) -> set[str]:
    """Return the keys and enumerated values in the JSON schemas."""
    items: set[str] = set()
    for kind in KINDS:
        schema = json.loads(piko.output("config", "schema", kind))
        items.update(f"{kind} {item}" for item in _schema_items(schema, schema, ""))
    return items


def _variables(piko: Program, kind: str) -> Iterator[str]:
    baseline = effective(piko, kind)
    defaults = flatten(baseline)

    # Defaults are valid together, so one run covers every key that has a scalar default.
    batch = {variable(key): value for key, value in defaults.items() if is_scalar(value)}
    yield from batch.keys() & set(re.findall(r"PIKO_\w+", effective(piko, kind, env=batch)))

    # Any other variable is read if an arbitrary value changes the output or is rejected.
    others = [variable(key) for key, value in defaults.items() if not is_scalar(value)]
    for name in [*others, "PIKO_CONFIG_PATH"]:
        if piko.run("config", "print", "--effective", kind, env={name: "probe"}).stdout != baseline:
            yield name

    file = piko.write(f"expand-{kind}.yaml", 'log: {level: "${LEVEL}"}')
    env = {"PIKO_CONFIG_EXPAND_ENV": "true", "LEVEL": "debug"}
    if flatten(effective(piko, kind, f"--config.path={file}", env=env))["log.level"] == "debug":
        yield "PIKO_CONFIG_EXPAND_ENV"


def collect_variables(piko: Program) -> set[str]:
    """Return the environment variables that take effect."""
    return {f"{kind} {name}" for kind in KINDS for name in _variables(piko, kind)}
