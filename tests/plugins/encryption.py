"""Checks of the SDKs' probes for AES-GCM, JWE and HKDF against OpenSSL. Needs the package `cryptography`."""

import base64
import hmac
import json
import os

from harness import equal


def base64url(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def aes_gcm(key):
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM(key)


def encrypt_jwe(key, claims):
    """Return a compact JWE with the algorithm `dir` (RFC 7516, section 7.1)."""
    header = base64url(json.dumps({"alg": "dir", "enc": f"A{8 * len(key)}GCM"}).encode())
    nonce = os.urandom(12)
    sealed = aes_gcm(key).encrypt(nonce, json.dumps(claims).encode(), header.encode())
    return ".".join([header, "", base64url(nonce), base64url(sealed[:-16]), base64url(sealed[-16:])])


def decrypt_jwe(key, token):
    header, _, *parts = token.split(".")
    nonce, ciphertext, tag = (base64.urlsafe_b64decode(part + "==") for part in parts)
    return json.loads(aes_gcm(key).decrypt(nonce, ciphertext + tag, header.encode()))


def call(node, path, case, way=""):
    """Send a case to a probe, with bytes in base64."""
    text = json.dumps(case, default=lambda value: base64.b64encode(value).decode())
    return node.json(path, {"x-case": text, "x-way": way})


def check_aes_gcm(node, probe):
    for key_size in (16, 32):
        for aad_size, size in ((0, 0), (0, 1), (20, 0), (20, 60), (1500, 6000)):
            key, nonce, aad, data = (os.urandom(length) for length in (key_size, 12, aad_size, size))
            sealed = aes_gcm(key).encrypt(nonce, data, aad)
            case = {"alg": f"A{8 * key_size}GCM", "key": key, "nonce": nonce, "aad": aad, "data": sealed}
            equal(call(node, "/cipher", case | {"data": data}, "encrypt"), base64.b64encode(sealed).decode())
            equal(call(node, "/cipher", case, "decrypt"), base64.b64encode(data).decode())
    for change in ({"key": bytes(32)}, {"nonce": bytes(12)}, {"aad": b""}, {"data": sealed[:-1]}, {"data": b"short"}):
        equal(call(node, "/cipher", case | change, "decrypt"), "not-authentic")
    unsupported = [{"nonce": bytes(16)}, {"alg": "A192GCM", "key": bytes(24)}]
    if probe == "plugin.ts":
        unsupported.append({"tagLength": 96})
    for way in ("encrypt", "decrypt"):
        equal(call(node, "/cipher", case | {"key": bytes(31)}, way), "invalid-key")
        for change in unsupported:
            equal(call(node, "/cipher", case | change, way), "unsupported-algorithm")


def check_aes_keys(node):
    key = os.urandom(16)
    jwk = {"kty": "oct", "k": base64url(key)}
    case = {"jwk": jwk | {"use": "enc"}, "extractable": True, "usages": ["encrypt"]}
    properties = ["secret", {"name": "AES-GCM", "length": 128}]
    exported = jwk | {"alg": "A128GCM", "key_ops": ["encrypt"], "ext": True}
    tag = aes_gcm(key).encrypt(bytes(12), b"", b"").hex()
    equal(call(node, "/aes-key", case), [*properties, exported, key.hex(), tag])
    restricted = case | {"extractable": False, "usages": ["decrypt"]}
    equal(call(node, "/aes-key", restricted), [*properties, *["InvalidAccessError"] * 3])
    for change in ({"kty": "EC"}, {"alg": "A256GCM"}, {"use": "sig"}, {"key_ops": ["decrypt"]}, {"ext": False}):
        equal((change, call(node, "/aes-key", case | {"jwk": jwk | change})), (change, "DataError"))
    for usages in ([], ["encrypt", "sign"]):
        equal(call(node, "/aes-key", case | {"jwk": jwk, "usages": usages}), "SyntaxError")


def check_jwe(node):
    claims = {"sub": "ada", "filler": "x" * 4500}
    for size in (16, 32):
        key = os.urandom(size)
        case = {"enc": f"A{8 * size}GCM", "jwk": {"kty": "oct", "k": base64url(key)}}
        for way in ("bytes", "jwk", "imported"):
            # Repeated, so that some calls span a garbage collection.
            for _ in range(20):
                plaintext, token = call(node, "/jwe", case | {"token": encrypt_jwe(key, claims)}, way)
                equal((json.loads(plaintext), decrypt_jwe(key, token)), (claims, claims))
            forged = encrypt_jwe(bytes(size), claims)
            equal(call(node, "/jwe", case | {"token": forged}, way), "ERR_JWE_DECRYPTION_FAILED")


def check_hkdf(node):
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    for name, algorithm in (("SHA-256", hashes.SHA256), ("SHA-384", hashes.SHA384), ("SHA-512", hashes.SHA512)):
        for salt, info in ((b"", b""), (os.urandom(80), b"context")):
            key = os.urandom(22)
            # A shorter output is a prefix of a longer one.
            output = HKDF(algorithm(), 130, salt, info).derive(key)
            case = {"hash": name, "key": key, "salt": salt, "info": info, "bits": 8 * len(output)}
            tag = hmac.digest(output[:64], b"data", "sha256")
            equal(call(node, "/hkdf", case), [output.hex(), output[:32].hex(), tag.hex()])
    for bits in (None, 7, 255 * 512 + 8):
        equal(call(node, "/hkdf", case | {"bits": bits})[0], "OperationError")
