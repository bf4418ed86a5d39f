"""Docker Engine with its CLI: run, exec with input, output and a terminal, exit codes, logs, copies"""

import os
import pathlib
import subprocess
import tarfile

from common import digest, pattern, sh, step
from support.difference import Difference

KIND = "http"
NEEDS = ["docker", "dockerd", "busybox"]
# The engine answers once a command's input has ended, and reads a command's options before it switches.
WHY = {
    "NGINX": "NGINX closes both directions of an upgrade when one ends, so output after the end of input is lost; also without Piko",
    "HAProxy": "HAProxy 2.6 removes `Upgrade` from requests with a body; also without Piko",
    "Caddy": "Caddy 2.6 closes both directions of an upgrade when one ends, so output after the end of input is lost; also without Piko",
    "Envoy": "Envoy refuses upgrades that its configuration does not name (403); also without Piko",
}
# The engine's output races with the close, so some of it may arrive.
LOST_OUTPUT = {
    "run_with_input": "",
    "exec_alone": "",
    "exec_tells_output_from_errors": r'\["(out\\n)?", "(error\\n)?", [07]\]',
    "exec_with_input_and_output": r'\["\w{16}", [12]?\d{1,6}, 0\]',
}


def refused_upgrade(status):
    message = f"unable to upgrade to tcp, received {status}"
    return {
        "exec_alone": f"FAILED RuntimeError: exit 1: {message}",
        "exec_tells_output_from_errors": rf'\["", "{message}\\n", 1\]',
        "exec_with_input_and_output": r'\["e3b0c44298fc1c14", 0, (1|-9)\]',
        "exec_at_a_terminal": rf"FAILED RuntimeError: exit (137: typed|1: typed\s+{message})",
    }


RESULTS = {"NGINX": LOST_OUTPUT, "Caddy": LOST_OUTPUT, "HAProxy": refused_upgrade(200), "Envoy": refused_upgrade(403)}
RESULTS["Envoy"]["run_with_input"] = RESULTS["Envoy"]["exec_alone"]
REASONS = {(step, way): Difference(WHY[way], result) for way in WHY for step, result in RESULTS[way].items()}
COMMANDS = ["sh", "cat", "echo", "ls", "sha256sum", "sleep", "stty", "tty", "wc"]


def cannot():
    """Why no engine can run here, or nothing."""
    if pathlib.Path("/proc/self/uid_map").read_text().split() != ["0", "0", "4294967295"]:
        return "no root for an engine"
    if not os.access("/sys/fs/cgroup", os.W_OK):
        return "no control groups for an engine"
    return None


def start(work, port):
    # No registry is asked: the image is one static program.
    with tarfile.open(work / "image.tar", "w") as tar:
        tar.add(sh("command -v busybox"), "bin/busybox")
        for name in COMMANDS:
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(link)
    yield ["dockerd", "-H", f"tcp://127.0.0.1:{port}", "--data-root", work / "data", "--exec-root", work / "run", "--pidfile", work / "pid",
           "--bridge", "none", "--iptables=false"]


def command(way, *words):
    tls = ["--tlsverify", "--tlscacert", os.environ["SSL_CERT_FILE"]] if way.tls else []
    # Where a balancer has taken the upgrade away, some commands wait for ever.
    seconds = "5" if words[0] == "exec" and way.name in WHY else "40"
    # An empty folder of settings: nobody's context or login counts.
    return ["timeout", "-s", "KILL", seconds, "docker", "--config", str(way.work), "-H", f"tcp://{way.authority}", *tls, *words]


def docker(way, *words, **more):
    return sh(command(way, *words), **more)


def name(way):
    return way.work.name.lower()


@step
def import_and_run(way):
    docker(way, "import", str(way.work.parent / "image.tar"), name(way))
    docker(way, "run", "-d", "--network", "none", "--name", name(way), name(way), "sh", "-c", "echo begun; sleep 1000")
    return docker(way, "ps", "--filter", f"name={name(way)}$", "--format", "{{.Command}}")


@step
def run_with_input(way):
    return docker(way, "run", "--rm", "-i", "--network", "none", name(way), "sha256sum", input=pattern(3_000_000))


@step
def exec_alone(way):
    return docker(way, "exec", name(way), "sh", "-c", "echo hello")


@step
def exec_tells_output_from_errors(way):
    done = subprocess.run(command(way, "exec", name(way), "sh", "-c", "echo out; echo error >&2; exit 7"), capture_output=True, timeout=30)
    return done.stdout.decode(), done.stderr.decode(), done.returncode


@step
def exec_with_input_and_output(way):
    got = subprocess.run(command(way, "exec", "-i", name(way), "cat"), input=pattern(3_000_000), capture_output=True, timeout=50)
    return digest(got.stdout), len(got.stdout), got.returncode


@step
def exec_at_a_terminal(way):
    line = " ".join(command(way, "exec", "-it", name(way), "sh", "-c", "'read a; echo got $a; tty'"))
    # `script` is the terminal. What is typed is shown, before this.
    return sh(["script", "-qec", line, "/dev/null"], input="typed\n").split()[-3:]


@step
def logs(way):
    return docker(way, "logs", name(way))


@step
def a_copy_there_and_back(way):
    (way.work / "file").write_bytes(pattern(5_000_000))
    docker(way, "cp", str(way.work / "file"), f"{name(way)}:/file")
    docker(way, "cp", f"{name(way)}:/file", str(way.work / "back"))
    return digest(way.work / "back")


@step
def wait_and_remove(way):
    with subprocess.Popen(command(way, "wait", name(way)), stdout=subprocess.PIPE) as waiting:
        docker(way, "kill", name(way))
        code = waiting.communicate(timeout=30)[0].decode().strip()
    docker(way, "rm", name(way))
    return code
