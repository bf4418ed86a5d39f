"""A fix for a memory leak in the runtime that componentize-py links into a component.

Usage: python sdk/patch_runtime.py COMPONENT

The runtime's `wit_dylib_pop_list` copies each `bytes` value that goes to the node, as a result or as an argument, and
never frees the copy. Python code cannot reach it. This wraps that function to free the copy when the call ends.
Binary format: https://webassembly.github.io/spec/core/binary/modules.html
"""

import importlib.metadata
import sys
from collections.abc import Iterator
from pathlib import Path

# In a version without the leak, the wrapper would free each copy twice.
VERSION = "0.25.1"
PREAMBLE_SIZE = 8
CORE_MODULE, IMPORT, FUNCTION, EXPORT, CODE = 1, 2, 3, 7, 10
POP_LIST, DEALLOC_BYTES = b"wit_dylib_pop_list", b"wit_dylib_dealloc_bytes"
# A custom section that marks a patched component.
MARKER = b"\x00\x0d\x0cpiko-patched"


class Reader:
    def __init__(self, data: bytes, at: int = 0) -> None:
        self.data, self.at = data, at

    def integer(self) -> int:
        value = shift = 0
        while True:
            byte = self.data[self.at]
            self.at += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value

    def sized(self) -> bytes:
        size = self.integer()
        self.at += size
        return self.data[self.at - size : self.at]


def leb128(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + leb128(value >> 7)


def sized(data: bytes) -> bytes:
    return leb128(len(data)) + data


def sections(wasm: bytes) -> Iterator[tuple[int, bytes]]:
    reader = Reader(wasm, PREAMBLE_SIZE)
    while reader.at < len(wasm):
        yield reader.integer(), reader.sized()


def append(vector: bytes, item: bytes) -> bytes:
    reader = Reader(vector)
    return leb128(reader.integer() + 1) + vector[reader.at :] + item


def count_imported_functions(section: bytes) -> int:
    reader, count = Reader(section), 0
    for _ in range(reader.integer()):
        _module, _name, kind = reader.sized(), reader.sized(), reader.integer()
        count += kind == 0
        # All but a memory have a type. All but a function then have flags, which for limits announce a maximum.
        if kind != 2:
            reader.integer()
        flags = reader.integer() if kind != 0 else 0
        for _ in range(1 + flags % 2 if kind in (1, 2) else 0):
            reader.integer()
    return count


def wrapper(pop_list: int, dealloc_bytes: int) -> bytes:
    """Return the code of a function `(call, type, out) -> length`. `*out` is null unless the list was copied."""
    return bytes.fromhex(
        "01 01 7f"  # i32 length
        f"2000 2001 2002 10{leb128(pop_list).hex()} 2103"  # length = pop_list(call, type, out)
        "2002 280200 0440"  # if (*out)
        "2000 2002 280200 2003 4101 4101"  # call, *out, length, align: 1, defer: true
        f"10{leb128(dealloc_bytes).hex()} 0b"  # dealloc_bytes(...)
        "2003 0b"  # return length
    )


def patch_module(module: bytes) -> bytes:
    found = dict(sections(module))
    reader = Reader(found.get(EXPORT, b"\0"))
    exports = {reader.sized(): (reader.integer(), reader.integer()) for _ in range(reader.integer())}
    if POP_LIST not in exports:
        return module
    reader = Reader(found[FUNCTION])
    types = [reader.integer() for _ in range(reader.integer())]
    imported, pop_list = count_imported_functions(found[IMPORT]), exports[POP_LIST][1]
    exports[POP_LIST] = (0, imported + len(types))
    entries = [sized(name) + leb128(kind) + leb128(index) for name, (kind, index) in exports.items()]
    edits = {
        FUNCTION: append(found[FUNCTION], leb128(types[pop_list - imported])),
        EXPORT: leb128(len(entries)) + b"".join(entries),
        CODE: append(found[CODE], sized(wrapper(pop_list, exports[DEALLOC_BYTES][1]))),
    }
    parts = (leb128(kind) + sized(edits.get(kind, data)) for kind, data in sections(module))
    return module[:PREAMBLE_SIZE] + b"".join(parts)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: python sdk/patch_runtime.py COMPONENT")
    if (version := importlib.metadata.version("componentize-py")) != VERSION:
        sys.exit(f"componentize-py is {version}, but this SDK needs {VERSION}: pin it in requirements.txt")
    path = Path(sys.argv[1])
    component = path.read_bytes()
    if component.endswith(MARKER):
        return
    before = list(sections(component))
    after = [(kind, patch_module(data) if kind == CORE_MODULE else data) for kind, data in before]
    if after == before:
        sys.exit(f"{path} has no Python runtime: expected the output of componentize-py")
    parts = (leb128(kind) + sized(data) for kind, data in after)
    path.write_bytes(component[:PREAMBLE_SIZE] + b"".join(parts) + MARKER)


if __name__ == "__main__":
    main()
