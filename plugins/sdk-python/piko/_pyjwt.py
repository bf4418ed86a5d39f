"""Public-key signatures for PyJWT, whose own need the native package `cryptography`."""

import sys
from collections.abc import Mapping
from typing import Any, NoReturn

from . import crypto
from ._errors import Error
from ._values import Data

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA")
# The node also accepts DER, which a JWT must not use (RFC 7518, section 3.4).
ECDSA_LENGTHS = {"ES256": 64, "ES384": 96}
Key = Data | Mapping[str, object]


def register_algorithms() -> None:
    """Add the node's algorithms to `jwt.encode` and `jwt.decode`, if the plugin has imported PyJWT."""
    jwt: Any = sys.modules.get("jwt")
    if not hasattr(jwt, "PyJWS"):
        return
    base: Any = jwt.algorithms.Algorithm

    class NodeAlgorithm(base):  # type: ignore[misc]
        def __init__(self, name: str) -> None:
            self.name = name

        def prepare_key(self, key: Key) -> Key:
            return key

        def verify(self, msg: bytes, key: Key, sig: bytes) -> bool:
            if len(sig) != ECDSA_LENGTHS.get(self.name, len(sig)):
                return False
            try:
                return crypto.verify(self.name, key, msg, sig)
            except Error as error:
                raise jwt.InvalidKeyError(f"expected a public key for {self.name}, as PEM or a JWK") from error

        def sign(self, msg: bytes, key: Key) -> bytes:
            try:
                return crypto.sign(self.name, key, msg)
            except Error as error:
                raise jwt.InvalidKeyError(f"expected a private key for {self.name}, as PEM or a JWK") from error

        def to_jwk(self, *_args: object, **_kwargs: object) -> NoReturn:
            raise NotImplementedError(f"a plugin cannot convert {self.name} keys: pass PEM or a JWK as it is")

        from_jwk = to_jwk

    for name in ALGORITHMS:
        try:
            jwt.get_algorithm_by_name(name)
        except NotImplementedError:
            jwt.register_algorithm(name, NodeAlgorithm(name))
