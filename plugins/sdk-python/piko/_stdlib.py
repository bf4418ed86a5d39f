"""Additions that let the standard library work without a file system or OpenSSL. They are made at build time."""

import contextlib
import encodings
import hashlib
import hmac
import importlib
import io
import os
import pkgutil
import sys
import types
from typing import Any, NoReturn

# Modules that common functions import on first use, such as `datetime.strptime` and `Counter.most_common`.
LAZY_MODULES = (
    "_pylong", "_strptime", "annotationlib", "ast", "base64", "copy", "copyreg", "heapq", "locale", "string",
    "tokenize", "unicodedata", "warnings", "weakref",
)  # fmt: skip


def prepare() -> None:
    """Run before the plugin is imported."""
    codecs = [f"encodings.{module.name}" for module in pkgutil.iter_modules(encodings.__path__)]
    for name in (*LAZY_MODULES, *codecs):
        # Some codecs exist only on Windows, or need a library that this build of Python lacks.
        with contextlib.suppress(ImportError):
            importlib.import_module(name)
    vars(hashlib).setdefault("pbkdf2_hmac", _pbkdf2_hmac)
    # Leaves the package `tzdata` as the only source of time zones.
    os.environ["PYTHONTZPATH"] = ""


def _pbkdf2_hmac(hash_name: str, password: bytes, salt: bytes, iterations: int, dklen: int | None = None) -> bytes:
    """RFC 8018, section 5.2."""
    keyed = hmac.new(bytes(memoryview(password)), digestmod=hash_name)
    length = keyed.digest_size if dklen is None else dklen
    if iterations < 1 or length < 1:
        raise ValueError("iterations and dklen must be greater than 0")
    key = b""
    while len(key) < length:
        digest, block = b"".join([salt, (len(key) // keyed.digest_size + 1).to_bytes(4)]), 0
        for _ in range(iterations):
            mac = keyed.copy()
            mac.update(digest)
            digest = mac.digest()
            block ^= int.from_bytes(digest)
        key += block.to_bytes(keyed.digest_size)
    return key[:length]


def stub_ssl() -> None:
    """Provide the names that libraries import from `ssl` for a client that a plugin does not use."""

    def unavailable(*_args: object, **_kwargs: object) -> NoReturn:
        raise NotImplementedError("a plugin has no sockets or TLS: use piko.fetch")

    ssl = types.ModuleType("ssl")
    names = vars(ssl)
    names["create_default_context"] = unavailable
    for name in ("SSLContext", "SSLSocket", "SSLObject"):
        names[name] = type(name, (), {"__init__": unavailable})
    error = names["SSLError"] = type("SSLError", (OSError,), {})
    for name in ("CertificateError", "SSLCertVerificationError", "SSLEOFError", "SSLSyscallError", "SSLWantReadError"):
        names[name] = type(name, (error,), {})
    sys.modules["ssl"] = ssl


def embed_time_zones() -> None:
    """Keep the files of `tzdata` in memory, if the plugin has imported `zoneinfo`."""
    if "zoneinfo" not in sys.modules:
        return
    zoneinfo: Any = sys.modules["zoneinfo"]
    zones: dict[str, bytes] = {}
    for key in zoneinfo.available_timezones():
        with zoneinfo._common.load_tzdata(key) as file:
            zones[key] = file.read()

    def load(key: str) -> io.BytesIO:
        if key not in zones:
            hint = "" if zones else ": add tzdata to requirements.txt"
            raise zoneinfo.ZoneInfoNotFoundError(f"No time zone found with key {key}{hint}")
        return io.BytesIO(zones[key])

    zoneinfo._common.load_tzdata = load
    zoneinfo.available_timezones = lambda: set(zones)
