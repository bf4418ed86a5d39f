"""The load: wrk, h2load and curl."""
import math, re, subprocess, sys

from parts import HEADERS, scratch

UNIT = {"us": 1, "ms": 1e3, "s": 1e6}


def flags():
    return [f for name, value in HEADERS.items() for f in ("-H", f"{name}: {value}")]


class Load:
    """What wrk or h2load saw: requests, requests a second, latency in microseconds."""

    def __init__(self, requests, rate, p50=None, p99=None):
        self.requests, self.rate, self.p50, self.p99 = requests, rate, p50, p99


def wrk(port, seconds, connections=64, path="/", post=None, tls=False):
    """`post`: bytes of a body that each request sends."""
    args = ["wrk", "-t1", f"-c{connections}", f"-d{math.ceil(seconds)}s", "--timeout", "20s", "--latency", *flags()]
    if seconds % 1:
        # wrk takes whole seconds only, but reports as usual when it is interrupted.
        args = ["timeout", "--preserve-status", "--signal=INT", str(seconds), *args]
    if post:
        script = scratch / f"post-{post}.lua"
        script.write_text(f'wrk.method = "POST"\nwrk.body = string.rep("x", {post})\n')
        args += ["-s", script]
    out = subprocess.run([*args, f"{'https' if tls else 'http'}://127.0.0.1:{port}{path}"], capture_output=True, text=True, check=True).stdout
    errors = re.search(r"Socket errors:.*|Non-2xx.*", out)
    if errors:
        sys.exit(f"the load met errors: {errors[0]}")
    quantile = lambda q: (lambda m: float(m[1]) * UNIT[m[2]])(re.search(rf"{q}%\s+([\d.]+)(us|ms|s)", out))
    return Load(int(re.search(r"(\d+) requests in", out)[1]), float(re.search(r"Requests/sec:\s+([\d.]+)", out)[1]), quantile(50), quantile(99))


def h2load(port, seconds, clients, streams):
    out = subprocess.run(["h2load", "-t1", f"-c{clients}", f"-m{streams}", f"-D{seconds}", *flags(), f"http://127.0.0.1:{port}/"],
                         capture_output=True, text=True, check=True).stdout
    done = re.search(r"(\d+) succeeded, (\d+) failed, (\d+) errored", out)
    if not done or done[2] != "0" or done[3] != "0":
        sys.exit(f"h2load met errors:\n{out}")
    return Load(int(done[1]), float(re.search(r"finished in [\d.]+m?s, ([\d.]+) req/s", out)[1]))


def transfer(port, up, mib=256):
    """MiB/s with curl."""
    url = f"http://127.0.0.1:{port}"
    common = ["curl", "-sf", "-o", "/dev/null", *flags(), "-w", "%{time_total}"]
    if up:
        zeros = scratch / f"zeros-{mib}"
        if not zeros.exists():
            zeros.write_bytes(bytes(mib << 20))
        args = common + ["-H", "Expect:", "-T", str(zeros), "-X", "POST", url + "/"]
    else:
        args = common + [f"{url}/bytes/{mib << 20}"]
    return mib / float(subprocess.run(args, capture_output=True, text=True, check=True).stdout)
