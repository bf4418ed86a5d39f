"""Tokens, described without their text, so that a report shows what each was issued for."""

import base64
import json
import shlex
import subprocess
from dataclasses import dataclass

from testkit.program import Program

# All keys have the same ID. A node delays a token with an unknown one until it has fetched the key set again.
KEY_ID = "1"


@dataclass(frozen=True)
class Token:
    """A token, as the key file and the other arguments of `piko token new`."""

    key: str
    arguments: tuple[str, ...]
    # A provider's token for another application has no claim `piko`. This needs an ES256 key.
    has_piko_claim: bool = True

    def __str__(self) -> str:
        remark = "" if self.has_piko_claim else ", signed again without the claim `piko`"
        return f"$(piko {shlex.join(self.command())}){remark}"

    def command(self) -> list[str]:
        return ["token", "new", "--key-file", self.key, "--kid", KEY_ID, *self.arguments]

    def issue(self, program: Program) -> str:
        text = program.output(*self.command()).strip()
        if self.has_piko_claim:
            return text
        header, payload, _ = text.split(".")
        claims = json.loads(base64.urlsafe_b64decode(f"{payload}=="))
        del claims["piko"]
        message = f"{header}.{encode(json.dumps(claims).encode())}"
        command = ["openssl", "dgst", "-sha256", "-sign", program.scratch / self.key]
        signature = subprocess.run(command, input=message.encode(), capture_output=True, check=True).stdout
        return f"{message}.{encode(fixed_width(signature))}"


@dataclass(frozen=True)
class TokenCookie:
    """A cookie whose value is a token."""

    name: str
    token: Token


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def fixed_width(der: bytes) -> bytes:
    """Convert an ECDSA signature from a DER sequence of two integers to the form of RFC 7518, section 3.4."""
    end_of_first = 4 + der[3]
    integers = (der[4:end_of_first], der[end_of_first + 2 :])
    return b"".join(int.from_bytes(integer).to_bytes(32) for integer in integers)
