"""A minimal Debian that boots under systemd-nspawn, with git, make, rustup and an ordinary user."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from testkit import spawn, wait_for

ROOT = Path(__file__).resolve().parents[2]
USER, PASSWORD = "dev", "the-password-for-sudo"
HOME = f"/home/{USER}"
CHECKOUT = f"{HOME}/piko"
CA_FILE = "/etc/host-ca.crt"
# The package managers trust what the host trusts, such as a mirror's CA.
TRUST = [f"{name}={CA_FILE}" for name in ("CARGO_HTTP_CAINFO", "PIP_CERT", "NODE_EXTRA_CA_CERTS")]
SLIRP_DNS = "10.0.2.3"
# The state in /proc/net of a TCP socket that listens, and of a UDP socket without a peer.
LISTENING = {"tcp": "0A", "tcp6": "0A", "udp": "07", "udp6": "07"}


def bootstrap(root: Path) -> None:
    """Install the system, the host's Rust toolchain, and a clone of the last commit."""
    packages = "--include=systemd-sysv,sudo,git,make,ca-certificates"
    # Its mounts and processes end with these namespaces, also when it is interrupted.
    isolated = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    subprocess.run([*isolated, "debootstrap", "--variant=minbase", packages, "bookworm", root], check=True)
    (root / "etc/resolv.conf").write_text(f"nameserver {SLIRP_DNS}\n")
    (root / "etc/hostname").write_text("bare\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost bare\n::1 localhost\n")
    shutil.copy("/etc/ssl/certs/ca-certificates.crt", f"{root}{CA_FILE}")
    script = f"useradd --create-home --shell /bin/bash --groups sudo {USER} && echo {USER}:{PASSWORD} | chpasswd"
    subprocess.run(["chroot", root, "sh", "-c", script], check=True)

    home = Path(f"{root}{HOME}")
    toolchain = Path(subprocess.check_output(["rustc", "--print", "sysroot"], cwd=ROOT, text=True).strip())
    name = subprocess.check_output(["rustup", "show", "active-toolchain"], cwd=ROOT, text=True).split()[0]
    copy = home / ".rustup/toolchains" / name
    # A new installation lacks the WebAssembly targets, which other suites need on the host.
    shutil.copytree(toolchain, copy, symlinks=True, ignore=shutil.ignore_patterns("html", "wasm32-*"))
    (home / ".cargo/bin").mkdir(parents=True)
    shutil.copy(shutil.which("rustup"), home / ".cargo/bin")
    for proxy in ("cargo", "rustc", "rustdoc"):
        (home / ".cargo/bin" / proxy).symlink_to("rustup")
    subprocess.run(["git", "clone", "--quiet", "--depth=1", ROOT.as_uri(), f"{root}{CHECKOUT}"], check=True)
    subprocess.run(["chroot", root, "chown", "-R", f"{USER}:", HOME], check=True)


class Machine:
    def __init__(self, init: str) -> None:
        self.init = init

    def command(self, script: str, user: str = USER) -> list[str]:
        """Return the command that runs `script` in the checkout, with the PATH and file limit of a login."""
        home, system = ("/root", ":/usr/sbin") if user == "root" else (HOME, "")
        return [
            *("nsenter", "--all", f"--target={self.init}"),
            *("setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups"),
            *("env", "-i", "--default-signal", f"HOME={home}", f"USER={user}", "TERM=dumb", *TRUST),
            "RUSTUP_AUTO_INSTALL=0",
            f"PATH={HOME}/.cargo/bin:/usr/bin{system}",
            *("bash", "-ec", f"ulimit -Sn 1024; cd {CHECKOUT}; {script}"),
        ]

    def run(self, script: str, user: str = USER, status: int | None = 0) -> str:
        """Run a script without a terminal, and return its output."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        result = subprocess.run(self.command(script, user), text=True, start_new_session=True, timeout=900, **streams)
        assert status in (None, result.returncode), f"`{script}` exited with {result.returncode}:\n{result.stdout}"
        return result.stdout

    def services(self) -> set[str]:
        """Return the listening sockets, what runs, and what starts at boot."""
        found = set()
        for protocol, state in LISTENING.items():
            table = Path(f"/proc/{self.init}/net/{protocol}")
            rows = map(str.split, table.read_text().splitlines()) if table.exists() else []
            found |= {f"listening {protocol} {row[1]}" for row in rows if row[3] == state}
        for kind, script in {
            "enabled": "systemctl list-unit-files --no-legend --state=enabled",
            "active": "systemctl list-units --no-legend --plain --state=running,listening --type=service,socket",
            "init script": "find /etc/rc?.d -name 'S*'",
        }.items():
            found |= {f"{kind} {line.split()[0]}" for line in self.run(script, "root").splitlines()}
        return found


@contextmanager
def booted(root: Path) -> Iterator[Machine]:
    """Boot in the caller's cgroup, and in a network that only permits outgoing connections."""
    log = root.with_name("boot.log")
    with ExitStack() as stack:
        options = ["--register=no", "--keep-unit", "--private-network", "--resolv-conf=off", "--link-journal=no"]
        # The default /tmp is a tmpfs with a tenth of the memory.
        env = {**os.environ, "SYSTEMD_NSPAWN_TMPFS_TMP": "0"}
        nspawn = spawn(stack, log, "systemd-nspawn", "--boot", "--directory", root, *options, env=env)
        stack.callback(nspawn.wait, 120)
        stack.callback(nspawn.terminate)

        def init() -> str | None:
            assert nspawn.poll() is None, f"systemd-nspawn exited:\n{log.read_text()}"
            children = Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children").read_text().split()
            return next((pid for pid in children if Path(f"/proc/{pid}/comm").read_text() == "systemd\n"), None)

        machine = Machine(wait_for("systemd to start", init))
        network = ["--netns-type=path", f"/proc/{machine.init}/ns/net", "tap0"]
        spawn(stack, log, "slirp4netns", "--configure", "--mtu=65520", "--disable-host-loopback", *network)
        wait_for("the network", lambda: "tap0" in Path(f"/proc/{machine.init}/net/route").read_text())
        state = "systemctl is-system-running"
        wait_for("the boot", lambda: machine.run(state, "root", None).strip() in ("running", "degraded"), 0.5)
        yield machine
