"""The example files, and how each program runs them."""

import os
import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from testkit.program import ROOT

DIRECTORY = "config/examples/balancers"
CLIENTS, AGENTS, ADMIN, GRPC = 8000, 8001, 8002, 8005
# Stands in for "all addresses", so that a test listens only on loopback and can still tell what a file publishes.
PUBLIC = "127.0.0.2"

Command = list[object]


@dataclass(frozen=True)
class Example:
    """A load balancer's configuration."""

    name: str
    program: str
    files: tuple[str, ...]
    # Takes a scratch directory and the text of each file, and returns the arguments of each process.
    prepare: Callable[..., list[Command]]
    # The port for HTTP/2 without TLS, which gRPC uses.
    http2_port: int | None
    # Whether the program can remove every header with a prefix, or only those that the file lists.
    removes_by_prefix: bool
    has_admin_port: bool = False
    read: Callable[[Path], str] = Path.read_text


def find_program(name: str) -> str | None:
    """Also look in /usr/sbin, which the PATH of an ordinary user omits."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin")


def unlisted_files() -> list[str]:
    """Return the example files that no entry of `EXAMPLES` runs."""
    listed = {ROOT / file for example in EXAMPLES for file in example.files}
    files = set((ROOT / DIRECTORY).iterdir()) - listed
    return sorted(file.name for file in files if file.name != "README.md")


def write(path: Path, text: str) -> Path:
    path.write_text(text)
    return path


def nginx(scratch: Path, main: str, grpc: str) -> list[Command]:
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {scratch}/{kind};\n" for kind in kinds)
    text = main.replace("\nhttp {", f"\nhttp {{\naccess_log off;\n{paths}{grpc}")
    text = re.sub(r"listen (\d+)(?=[ ;])", rf"listen {PUBLIC}:\1", text)
    directives = f"daemon off; master_process off; pid {scratch}/nginx.pid;"
    if os.geteuid() == 0:
        # NGINX would give its directories to another user, whom a container may lack or forbid.
        directives += " user root;"
    return [["-e", "stderr", "-g", directives, "-c", write(scratch / "nginx.conf", text)]]


def haproxy(scratch: Path, *texts: str) -> list[Command]:
    # By default, HAProxy sizes its tables by the limit on open files, which is huge in some containers.
    arguments: Command = ["-db", "-n", 1000]
    for number, text in enumerate(texts):
        text = text.replace("bind :", f"bind {PUBLIC}:")
        text = text.replace("check port 127.0.0.1:", "check port ")
        arguments += ["-f", write(scratch / f"haproxy-{number}.cfg", text)]
    return [arguments]


def haproxy_of_guide(page: Path) -> str:
    """Return the guide's file, with the addresses that the other examples have."""
    text = page.read_text().split("<!-- test: file haproxy.cfg -->\n```text\n")[1].split("```")[0]
    return re.sub(r"127\.0\.0\.1:80(\d)(\d) check port 80\d2", r"piko-\1:800\2 check port piko-\1:8002", text)


def caddy(scratch: Path, *texts: str) -> list[Command]:
    commands = []
    for number, text in enumerate(texts):
        text = re.sub(r"(?m)^:\d+ \{$", rf"\g<0>\n\tbind {PUBLIC}", text)
        text = text.replace("\tservers :", f"\tservers {PUBLIC}:")
        commands.append(["run", "--adapter", "caddyfile", "--config", write(scratch / f"Caddyfile-{number}", text)])
    return commands


def envoy(scratch: Path, text: str) -> list[Command]:
    path = write(scratch / "envoy.yaml", text.replace("address: 0.0.0.0,", f"address: {PUBLIC},"))
    return [["--concurrency", 1, "--disable-hot-restart", "--log-level", "warning", "-c", path]]


def traefik(scratch: Path, text: str) -> list[Command]:
    # The file's first comment has the static configuration.
    flags = re.findall(r"--(?:providers|entrypoints)\.\S+", text.replace("address=:", f"address={PUBLIC}:"))
    write(scratch / "piko.yaml", text)
    return [[*flags, "--global.checknewversion=false"]]


EXAMPLES = [
    Example(
        name="NGINX",
        program="nginx",
        files=("docs/demo/config/nginx.conf", f"{DIRECTORY}/nginx-grpc.conf"),
        prepare=nginx,
        http2_port=GRPC,
        removes_by_prefix=False,
        has_admin_port=True,
    ),
    Example(
        name="HAProxy",
        program="haproxy",
        files=(f"{DIRECTORY}/haproxy.cfg", f"{DIRECTORY}/haproxy-grpc.cfg"),
        prepare=haproxy,
        http2_port=GRPC,
        removes_by_prefix=True,
    ),
    Example(
        name="HAProxy of the guide",
        program="haproxy",
        files=("docs/guides/load-balancer.md",),
        prepare=haproxy,
        http2_port=None,
        removes_by_prefix=True,
        read=haproxy_of_guide,
    ),
    Example(
        name="Caddy",
        program="caddy",
        files=(f"{DIRECTORY}/Caddyfile", f"{DIRECTORY}/Caddyfile-grpc"),
        prepare=caddy,
        http2_port=GRPC,
        removes_by_prefix=True,
    ),
    Example(
        name="Envoy",
        program="envoy",
        files=(f"{DIRECTORY}/envoy.yaml",),
        prepare=envoy,
        http2_port=CLIENTS,
        removes_by_prefix=True,
    ),
    Example(
        name="Traefik",
        program="traefik",
        files=(f"{DIRECTORY}/traefik.yaml",),
        prepare=traefik,
        http2_port=None,
        removes_by_prefix=False,
    ),
]
