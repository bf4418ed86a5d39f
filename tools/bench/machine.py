"""What the results depend on besides Piko: the processor, and the build of NGINX."""

import os
import shutil
from pathlib import Path

#: tools/bench/run installs conda-forge's NGINX here.
NGINX_PREFIX = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "piko/nginx"
#: The flags in /proc/cpuinfo that select an implementation of AES-GCM or SHA-2, on x86-64 and on ARM.
CRYPTO_FLAGS = ("aes", "vaes", "pclmulqdq", "vpclmulqdq", "avx2", "avx512f", "sha_ni", "pmull", "sha2")


def find_nginx() -> str:
    """Prefer conda-forge's NGINX, which is newer and faster than Debian's."""
    directories = [str(NGINX_PREFIX / "bin"), "/usr/sbin", *os.get_exec_path()]
    if prefix := os.environ.get("CONDA_PREFIX"):
        directories.insert(0, f"{prefix}/bin")
    return shutil.which("nginx", path=os.pathsep.join(directories)) or "nginx"


def describe_processor(cpuinfo: str) -> str:
    """A virtual machine may report only the brand as its model name, so the family and model numbers are added."""
    first = cpuinfo.split("\n\n")[0]
    fields = {name.strip(): value.strip() for name, _, value in (line.partition(":") for line in first.splitlines())}
    name = fields.get("model name", os.uname().machine)
    if "cpu family" in fields and "model" in fields:
        name += f", family {fields['cpu family']}, model {fields['model']}"
    flags = fields.get("flags", fields.get("Features", "")).split()
    extensions = [flag for flag in CRYPTO_FLAGS if flag in flags]
    return f"{name}; {', '.join(extensions) or 'no cryptographic extensions'}"


def hardware() -> str:
    cores = len(os.sched_getaffinity(0))
    processor = describe_processor(Path("/proc/cpuinfo").read_text())
    kernel = os.uname().release.split("-")[0]
    return f"{cores} cores ({processor}), Linux {kernel}"
