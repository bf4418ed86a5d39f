"""Private namespaces and control groups, so that a cluster changes nothing outside and ends with its caller."""

import contextlib
import importlib.util
import os
import shutil
import signal
import site
import subprocess
import sys
import tempfile
import time
from pathlib import Path

SCRATCH_VARIABLE = "PIKO_KUBERNETES_SCRATCH"
UNSHARE = "unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc".split()
CGROUPS = Path("/sys/fs/cgroup")
# containerd creates groups at the root of these hierarchies, so their root must be a child of the caller's group.
CONTROLLERS = {"cpu", "cpuacct", "cpuset", "devices", "freezer", "blkio", "pids"}
# The kubelet insists on these values, which no namespace isolates. It reads them from files of ours.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
# The weight of eight processes among the caller's others. With that of one, a compiler beside it starves the cluster.
CPU_SHARES = 8 * 1024
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# Automake's exit code for a test that cannot run.
CANNOT_RUN = 77


def enter(programs, modules=()):
    """Runs this script again in the sandbox, and returns the scratch directory there. Outside, it exits."""
    if SCRATCH_VARIABLE in os.environ:
        scratch = Path(os.environ[SCRATCH_VARIABLE])
        mount_private_files(scratch)
        mount_cgroups()
        return scratch
    if reason := obstacle(programs, modules):
        print(f"SKIPPED {sys.argv[0]}: cannot run containers here: {reason}", file=sys.stderr)
        sys.exit(CANNOT_RUN)
    for number in SIGNALS:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as cleanup:
        try:
            sys.exit(supervise(cleanup))
        finally:
            for number in SIGNALS:
                signal.signal(number, signal.SIG_IGN)


def obstacle(programs, modules):
    """Why the sandbox or the programs cannot run, or None."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "it needs root on Linux"
    missing = [name for name in ["unshare", "setpriv", *programs] if not shutil.which(name)]
    missing += [f"the Python module {name}" for name in modules if not importlib.util.find_spec(name)]
    if missing:
        return f"{', '.join(missing)} not found; see tests/kubernetes/README.md"
    if (probe := subprocess.run([*UNSHARE, "true"], capture_output=True, text=True)).returncode:
        return f"namespaces are not permitted: {probe.stderr.strip()}"
    mounted = {controller for name in own_cgroups() for controller in name.split(",")}
    if missing := (CONTROLLERS | {"memory"}) - mounted:
        return f"it needs cgroup v1, and these controllers are not mounted that way: {', '.join(sorted(missing))}"
    for group in parent_cgroups():
        if not os.access(group, os.W_OK):
            return f"cannot create a control group in {group}"
    return None


def own_cgroups():
    """The path of this process in each cgroup v1 hierarchy, by a name such as `cpu,cpuacct`."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {name: path for _, name, path in lines if name}


def hierarchy(controller):
    return next(CGROUPS / name for name in own_cgroups() if controller in name.split(","))


def parent_cgroups():
    groups = own_cgroups().items()
    return [CGROUPS / name / path.lstrip("/") for name, path in groups if CONTROLLERS & set(name.split(","))]


def supervise(cleanup):
    scratch = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="piko-kubernetes-")))
    groups = [parent / scratch.name for parent in parent_cgroups()]
    cleanup.callback(remove_cgroups, groups)
    for group in groups:
        group.mkdir()
        if (group / "cpu.shares").exists():
            (group / "cpu.shares").write_text(str(CPU_SHARES))
        for name in ("cpuset.cpus", "cpuset.mems"):
            if (group / name).exists():
                (group / name).write_text((group.parent / name).read_text())

    def join_groups():
        for group in groups:
            (group / "cgroup.procs").write_text("0")

    home = str(scratch)
    # Without the caller's kubeconfig, proxies and PIKO_ variables. Python must still find the user's packages.
    env = {"PATH": os.environ["PATH"], "HOME": home, "TMPDIR": home, SCRATCH_VARIABLE: home}
    env |= {"PYTHONUSERBASE": site.getuserbase(), "PYTHONDONTWRITEBYTECODE": "1"}
    env["PYTHONPATH"] = str(Path(__file__).resolve().parents[1])
    env["SEED"] = os.environ.get("SEED", "1")
    # The shell is the namespace's first process: it reaps orphans, and its exit kills everything else.
    init = ["sh", "-c", '"$@"; exit $?', "sh"]
    command = ["setpriv", "--pdeathsig=KILL", *UNSHARE, *init, sys.executable, "-u", *sys.argv]
    child = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, preexec_fn=join_groups, start_new_session=True)
    cleanup.callback(child.wait)
    cleanup.callback(child.kill)
    return child.wait()


def remove_cgroups(groups):
    """Removes the groups and their descendants, once their processes have exited."""
    deadline = time.monotonic() + 120
    while left := [Path(path) for group in groups for path, _, _ in os.walk(group, topdown=False)]:
        if time.monotonic() > deadline:
            sys.exit(f"cannot remove the control group {left[0]}")
        for group in left:
            with contextlib.suppress(OSError):
                # runc freezes a container while it updates it, and a frozen process does not exit.
                if (group / "freezer.state").exists():
                    (group / "freezer.state").write_text("THAWED")
                group.rmdir()
        time.sleep(0.1)


def mount(*arguments):
    subprocess.run(["mount", "--no-mtab", *arguments], check=True)


def make_read_only(path):
    """Affects only this mount, not the file system."""
    mount("-o", "remount,bind,ro", path)


def mount_private_files(scratch):
    # The kubelet and containerd share mounts with each other. `unshare` has already detached them from the machine.
    mount("--make-rshared", "/")
    for path in ("/run", "/var/lib", "/var/log"):
        private = scratch / "mounts" / path.lstrip("/")
        private.mkdir(parents=True)
        mount("--bind", private, path)
    for path in ("/proc/sys/kernel", "/proc/sys/vm", "/proc/sys/fs"):
        mount("--bind", path, path)
        make_read_only(path)
    for name, value in SYSCTLS.items():
        file = scratch / "mounts" / name.replace("/", ".")
        file.write_text(f"{value}\n")
        mount("--bind", file, f"/proc/sys/{name}")


def mount_cgroups():
    """Mounts each hierarchy again, which makes the current group its root."""
    mount("--make-rprivate", "/sys")
    subprocess.run(["umount", "--no-mtab", "--recursive", CGROUPS], check=True)
    make_read_only("/sys")
    mount("-t", "tmpfs", "tmpfs", CGROUPS)
    for name in own_cgroups():
        if name == "memory" or CONTROLLERS & set(name.split(",")):
            (CGROUPS / name).mkdir()
            mount("-t", "cgroup", "-o", name, "cgroup", CGROUPS / name)
    # The kubelet only reads this one.
    make_read_only(CGROUPS / "memory")


def without_memory_cgroup(*command):
    """A command that cannot see the memory hierarchy, so that its containers stay in the caller's memory group."""
    script = f'umount --no-mtab {CGROUPS}/memory && exec "$@"'
    return ["unshare", "--mount", "--propagation=unchanged", "sh", "-c", script, "sh", *command]
