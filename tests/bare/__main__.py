"""The README's two commands on a bare Debian. They must work, and start or enable no service.

This tests the last commit. It needs root, and Debian's, Cargo's and Python's package registries.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from machine import Machine, booted, bootstrap
from terminal import Terminal

APT = "DEBIAN_FRONTEND=noninteractive apt-get -y -qq --no-install-recommends"
# What an ordinary user of Debian 12 cannot run: the tests that need root, a current Go, Node.js or Python, a Rust
# target or a release.
EXPECTED_SKIPS = [
    "cluster::partition::",
    "a_file_of_another_user",
    "a_socket_of_another_user",
    "tests/go",
    "sdk/node/tests",
    "sdk/python/tests",
    "wasm32-wasip2",
    "PIKO_LAST_RELEASE",
]


def assert_unchanged(machine: Machine, before: set[str], after_what: str) -> None:
    now = machine.services()
    assert now == before, f"after {after_what}: new {sorted(now - before)}, gone {sorted(before - now)}"
    print(f"\nok: the same {len(now)} sockets and units after {after_what}", flush=True)


def assert_announced(terminal: Terminal, *packages: str) -> None:
    (notice,) = re.findall(r"Installing these Debian packages.*", terminal.output)
    assert set(packages) <= set(notice.split()), notice
    assert not re.search("Compiling|password", terminal.output.partition(notice)[0])
    assert terminal.prompts == 1


def skips(terminal: Terminal) -> set[str]:
    return set(re.findall(r"^SKIPPED.*", terminal.output, re.MULTILINE))


def check_without_terminal(machine: Machine) -> None:
    output = machine.run("make test", status=2)
    assert {"gcc", "libc6-dev", "cmake", "nginx", "python3-venv", "npm"} <= set(output.split()), output


def check_demo(machine: Machine) -> None:
    demo = Terminal(machine, "make demo")
    demo.expect("Press Ctrl-C to stop.")
    assert_announced(demo, "gcc", "libc6-dev", "cmake")
    requests = re.findall(r"^  (curl .*)", demo.output, re.MULTILINE)
    statuses = [machine.run(f"{request} -sS -o /dev/null -w '%{{http_code}}'") for request in requests]
    assert statuses == ["200", "200", "401", "200"], (requests, statuses)
    (status,) = re.findall(r"^  (.* status cluster nodes .*)", demo.output, re.MULTILINE)
    assert machine.run(status).count("status: active") == 3
    demo.type("\x03")
    demo.wait()


def check_cargo_test(machine: Machine) -> None:
    """With only the build tools, and no compiled plugin."""
    machine.run("dpkg --remove curl", "root")
    machine.run("rm -r ~/.cache/piko")
    # `make test` then reuses this build.
    tests = Terminal(machine, "CARGO_INCREMENTAL=0 cargo test --workspace --no-fail-fast")
    assert tests.wait() == 0
    assert any("needs redis-server" in skip for skip in skips(tests))


def check_make_test(machine: Machine) -> None:
    tests = Terminal(machine, "make test")
    assert tests.wait() == 0
    assert_announced(tests, "nginx", "openssh-server", "docker-registry", "python3-venv", "npm")
    reasons = {next((name for name in EXPECTED_SKIPS if name in skip), skip) for skip in skips(tests)}
    assert reasons == set(EXPECTED_SKIPS), reasons


def check(root: Path) -> None:
    with booted(root) as machine:
        bare = machine.services()
        check_without_terminal(machine)
        check_demo(machine)
        assert_unchanged(machine, bare, "make demo")
        check_cargo_test(machine)

        # A service of the owner's. It also shows that apt starts servers here, and that `services` sees them.
        machine.run(f"{APT} install redis-server", "root")
        before = machine.services()
        assert {"enabled redis-server.service", "listening tcp 0100007F:18EB"} <= before - bare, before - bare
        redis_pid = "systemctl show --property=MainPID redis-server"
        pid = machine.run(redis_pid, "root")

        check_make_test(machine)
        assert_unchanged(machine, before, "make test")
        machine.run("tools/setup alerts; promtool --version; tools/apt/install --reinstall redis-server", "root")
        assert_unchanged(machine, before, "an installation by root")
        assert machine.run(redis_pid, "root") == pid, "the existing service was restarted"
        servers = "nginx nginx-common haproxy caddy openssh-server rsync docker-registry"
        machine.run(f"{APT} install --reinstall {servers}", "root")
        assert_unchanged(machine, before, "an upgrade of the servers")
    with booted(root) as machine:
        assert_unchanged(machine, before, "a reboot")


if __name__ == "__main__":
    if os.geteuid() != 0 or subprocess.call(["unshare", "--mount", "--net", "true"]) != 0:
        print("SKIPPED tests/bare: needs root and namespaces")
        sys.exit(77)
    # Exit by exception, so that the machine is shut down and deleted.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory(prefix="piko-bare-", dir="/var/tmp") as work:
        bootstrap(Path(work, "root"))
        check(Path(work, "root"))
