"""Load that keeps every connection busy, measured after a warm-up on the same connections."""

import json
import signal
import struct
import subprocess
import time

from parts import cpu, scratch
from results import Sample
from workloads import Target

WARM_UP_TIMEOUT_SECONDS = 60
#: wrk reports only totals, which would include TLS handshakes and filling pools. So it also counts in a mapped file.
SCRIPT = """
local ffi = require("ffi")
ffi.cdef("int open(const char *, int); void *mmap(void *, size_t, int, int, int, long);")
local O_RDWR, PROT_READ_WRITE, MAP_SHARED = 2, 3, 1
local sent = ffi.cast("int64_t *", ffi.C.mmap(nil, 8, PROT_READ_WRITE, MAP_SHARED, ffi.C.open(counter, O_RDWR), 0))
local n = 0

-- The URL's host is only the TLS server name.
function wrk.resolve(_, port) wrk.addrs = wrk.lookup("127.0.0.1", port) end

function request()
  n = n + 1
  sent[0] = n
  return requests[n % #requests + 1]
end

function done(summary, latency)
  local e = summary.errors
  print(summary.requests - e.status, e.status + e.connect + e.read + e.write + e.timeout,
        latency:percentile(50), latency:percentile(99))
end
"""


def saturate(target: Target, connections: int, seconds: float) -> Sample:
    """Only successful responses count. The percentiles include the warm-up."""
    counter, script = scratch / "sent", scratch / "load.lua"
    counter.write_bytes(bytes(8))
    requests = ",\n".join(json.dumps(target.workload.request(host)) for host in target.hosts)
    script.write_text(f"local counter, requests = {json.dumps(str(counter))}, {{{requests}}}{SCRIPT}")

    def read() -> tuple[int, float, float]:
        return struct.unpack("q", counter.read_bytes())[0], time.monotonic(), sum(map(cpu, target.processes))

    url = f"{'https' if target.workload.realistic else 'http'}://{target.hosts[0]}:{target.port}/"
    limit = f"-d{WARM_UP_TIMEOUT_SECONDS + int(seconds) + 2}s"
    args = ["wrk", "-t1", f"-c{connections}", limit, "--timeout=20s", f"--script={script}", url]
    warm_up = 100 + 4 * connections + 2 * len(target.workload.endpoints)
    deadline = time.monotonic() + WARM_UP_TIMEOUT_SECONDS
    with subprocess.Popen(args, stdout=subprocess.PIPE, text=True) as wrk:
        try:
            while (before := read())[0] < warm_up:
                if wrk.poll() is not None or time.monotonic() > deadline:
                    raise TimeoutError(f"wrk sent only {before[0]} of {warm_up} warm-up requests")
                time.sleep(0.02)
            time.sleep(seconds)
            after = read()
        finally:
            wrk.send_signal(signal.SIGINT)
            output = wrk.communicate()[0]
    succeeded, failed, p50, p99 = map(int, output.splitlines()[-1].split())
    sent, elapsed, cpu_seconds = (end - start for start, end in zip(before, after, strict=True))
    count = round(sent * succeeded / (succeeded + failed))
    micros = cpu_seconds / max(1, count) * 1e6
    return Sample(requests=count, failed=failed, rate=count / elapsed, cpu=micros, p50=p50, p99=p99)
