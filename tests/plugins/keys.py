"""Key pairs for the tests of signing. Needs PyJWT with its `crypto` extra."""

from typing import Any



def generate(alg: str, rsa_bits: int = 2048) -> dict[str, Any]:
    """Return a new key pair for a JOSE algorithm, as PEM and as JWKs."""
    import jwt
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

    if alg == "EdDSA":
        key = ed25519.Ed25519PrivateKey.generate()
    elif alg.startswith("ES"):
        key = ec.generate_private_key({"ES256": ec.SECP256R1, "ES384": ec.SECP384R1}[alg]())
    else:
        key = rsa.generate_private_key(65537, rsa_bits)

    def to_jwk(half: object) -> dict[str, str]:
        members = jwt.get_algorithm_by_name(alg).to_jwk(half, as_dict=True)
        return {name: value for name, value in members.items() if name != "key_ops"}

    return {
        "alg": alg,
        "pkcs8": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode().strip(),
        "spki": key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode().strip(),
        "jwk": to_jwk(key),
        "publicJwk": to_jwk(key.public_key()),
    }
