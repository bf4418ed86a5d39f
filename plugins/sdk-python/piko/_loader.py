"""The import of `plugin.py`, at build time. The component starts from a snapshot of the interpreter after it."""

import importlib
import sys

from . import _pyjwt, _stdlib
from ._plugin import Plugin, registered


def load_plugin() -> type[Plugin]:
    _stdlib.prepare()
    before = set(sys.modules)
    try:
        importlib.import_module("plugin")
    except ModuleNotFoundError as error:
        if error.name not in ("ssl", "_ssl"):
            raise
        # Only now, because a library that treats `ssl` as optional would mistake the stub for the real module.
        _stdlib.stub_ssl()
        for name in set(sys.modules) - before:
            if name.partition(".")[0] not in sys.stdlib_module_names:
                del sys.modules[name]
        registered.clear()
        importlib.import_module("plugin")
    if len(registered) != 1:
        raise RuntimeError("plugin.py must decorate exactly one class with @piko.register")
    _stdlib.embed_time_zones()
    _pyjwt.register_algorithms()
    return registered[0]
