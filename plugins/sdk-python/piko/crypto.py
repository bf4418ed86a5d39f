"""Digests and signature verification in the node. `hash_name` is `SHA-256`, `SHA-384`, `SHA-512` or `SHA-1`.

An unknown algorithm or an unusable key raises `Error`.
"""

import json
from collections.abc import Mapping

from wit_world.imports import crypto

from ._errors import attempt
from ._values import Data, encode, string


def digest(hash_name: str, data: Data) -> bytes:
    return attempt("digest", crypto.digest, string(hash_name), encode(data))


def hmac(hash_name: str, key: Data, data: Data) -> bytes:
    return attempt("hmac", crypto.hmac, string(hash_name), encode(key), encode(data))


def verify_hmac(hash_name: str, key: Data, data: Data, tag: bytes) -> bool:
    """Check an HMAC in constant time."""
    return attempt("verify hmac", crypto.verify_hmac, string(hash_name), encode(key), encode(data), encode(tag))


def verify(algorithm: str, key: Data | Mapping[str, object], data: Data, signature: bytes) -> bool:
    """Check a signature.

    `algorithm` is a JOSE name such as `RS256`, `PS256`, `ES256` or `EdDSA`. `key` is a JWK, or a SubjectPublicKeyInfo
    in DER or PEM.
    """
    encoded = encode(json.dumps(dict(key)) if isinstance(key, Mapping) else key)
    return attempt("verify", crypto.verify, string(algorithm), encoded, encode(data), encode(signature))
