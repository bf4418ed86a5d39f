"""Digests, signatures and encryption in the node. `hash_name` is `SHA-256`, `SHA-384`, `SHA-512` or `SHA-1`.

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
    return attempt("verify", crypto.verify, string(algorithm), _encode_key(key), encode(data), encode(signature))


def sign(algorithm: str, key: Data | Mapping[str, object], data: Data) -> bytes:
    """Sign with an algorithm of `verify`. An ECDSA signature is `r || s`, as in a JWT.

    `key` is a private JWK, or an unencrypted PKCS #8, PKCS #1 or SEC 1 key in DER or PEM.
    """
    return attempt("sign", crypto.sign, string(algorithm), _encode_key(key), encode(data))


def encrypt(algorithm: str, key: bytes, nonce: bytes, data: Data, *, aad: Data = b"") -> bytes:
    """Return the AES-GCM ciphertext of `data`, followed by its tag of 16 bytes.

    `algorithm` is `A128GCM` or `A256GCM`, with a key of 16 or 32 bytes. `nonce` has 12 bytes, and must never be used
    twice with one key. `aad` is authenticated but not encrypted.
    """
    return attempt("encrypt", crypto.encrypt, string(algorithm), encode(key), encode(nonce), encode(aad), encode(data))


def decrypt(algorithm: str, key: bytes, nonce: bytes, data: bytes, *, aad: Data = b"") -> bytes | None:
    """The inverse of `encrypt`. Returns None if the data is not authentic."""
    return attempt("decrypt", crypto.decrypt, string(algorithm), encode(key), encode(nonce), encode(aad), encode(data))


def _encode_key(key: Data | Mapping[str, object]) -> bytes:
    return encode(json.dumps(dict(key)) if isinstance(key, Mapping) else key)
