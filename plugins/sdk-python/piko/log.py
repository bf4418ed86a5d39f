"""The node's log. `print` and `logging` write there too."""

from wit_world.imports.log import Level, write


def _write(level: Level, message: object) -> None:
    write(level, str(message).encode(errors="replace").decode())


def trace(message: object) -> None:
    _write(Level.TRACE, message)


def debug(message: object) -> None:
    _write(Level.DEBUG, message)


def info(message: object) -> None:
    _write(Level.INFO, message)


def warn(message: object) -> None:
    _write(Level.WARN, message)


def error(message: object) -> None:
    _write(Level.ERROR, message)
