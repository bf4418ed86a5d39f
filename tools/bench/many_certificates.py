"""Thousands of certificates in a second. Running openssl for each would take minutes."""

import ssl
import subprocess
from pathlib import Path


def write_certificates(directory: Path, names: list[str]) -> list[dict[str, str]]:
    """Write a certificate for each name, and return the entries of `proxy.certificates`.

    All are copies of one certificate with the name replaced, so the names must have one length. Only the last
    has a valid signature, which a server does not check. It is self-signed, and also written to ca.pem.
    """
    original, key = directory / "ca.pem", directory / "shared-key.pem"
    new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", str(key))
    subject = ("-subj", f"/CN={names[-1]}", "-addext", f"subjectAltName=DNS:{names[-1]}")
    subprocess.run(
        ["openssl", "req", "-x509", "-days", "2", *new_key, *subject, "-out", original], check=True, capture_output=True
    )
    der = ssl.PEM_cert_to_DER_cert(original.read_text())
    entries = []
    for name in names:
        if len(name) != len(names[-1]):
            raise ValueError(f"{name} and {names[-1]} differ in length")
        file = directory / f"{name}.pem"
        file.write_text(ssl.DER_cert_to_PEM_cert(der.replace(names[-1].encode(), name.encode())))
        entries.append({"cert": str(file), "key": str(key)})
    return entries
