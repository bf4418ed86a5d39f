"""Recorded surfaces: sorted text files with one item per line."""

from pathlib import Path

HERE = Path(__file__).resolve().parent
DIRECTORY = HERE / "surface"


def read(name: str) -> set[str]:
    """Return the recorded items of a surface."""
    return set((DIRECTORY / f"{name}.txt").read_text(encoding="utf-8").splitlines())


def extend(name: str, items: set[str]) -> None:
    """Add items to a surface. Recording never drops one, so it cannot hide a removal."""
    lines = sorted(read(name) | items)
    (DIRECTORY / f"{name}.txt").write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
