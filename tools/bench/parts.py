"""The parts of the bench: what is started, and how it is asked. All on loopback, all ended by `stop_all`."""
import ctypes, http.client, json, os, re, signal, subprocess, sys, tempfile, time
from pathlib import Path

from machine import find_nginx

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support"))
from testkit import free_port as free_port

ROOT = Path(__file__).resolve().parent.parent.parent
#: The program that is measured.
PIKO = Path(os.environ.get("PIKO", ROOT / "bin" / "piko")).resolve()
NGINX = find_nginx()
HEADERS = {"x-piko-endpoint": "bench", "x-api-key": "bench"}
#: A plugin that checks the key of these headers, sets a tenant and strips the key.
API_KEY = {"name": "keys", "path": str(ROOT / "plugins/dist/api-key.wasm"), "endpoints": ["bench"], "config": {"keys": [{"key": "bench", "tenant": "t"}]}}
#: The connection counts that compare.py leaves out. No other load has more requests in flight than the largest.
CURVE = (4, 16, 1024, 4096)
#: NGINX's upstream pool and listen backlog. With fewer than there are client connections, it would keep reconnecting.
NGINX_POOL = max(CURVE)
scratch = Path(tempfile.mkdtemp(prefix="piko-bench-"))
children = []


def start(name, *args, env=None):
    log = open(scratch / f"{name}.log", "w")
    child = subprocess.Popen([str(a) for a in args], stdout=log, stderr=log, stdin=subprocess.DEVNULL,
                             env={**os.environ, **(env or {})})
    children.append(child)
    return child


def stop(child):
    child.send_signal(signal.SIGKILL)
    child.wait()
    children.remove(child)


def stop_all():
    for child in reversed(list(children)):
        stop(child)


def wait_for(what, check, within=30):
    end = time.monotonic() + within
    while time.monotonic() < end:
        try:
            if check():
                return
        except OSError:
            pass
        time.sleep(0.05)
    sys.exit(f"not within {within} s: {what}; logs are in {scratch}")


def get(port, path="/", headers=HEADERS):
    c = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    c.request("GET", path, headers=headers)
    answer = c.getresponse()
    body = answer.read()
    c.close()
    return answer.status, body


def cpu(child):
    """CPU seconds of a process, by its clock of clock_getcpuclockid(3). /proc counts in steps of 10 ms, which are 2 % of a short round."""
    clock = ctypes.c_int()
    if ctypes.CDLL(None).clock_getcpuclockid(child.pid, ctypes.byref(clock)):
        sys.exit(f"a program has ended; logs are in {scratch}")
    return time.clock_gettime(clock.value)


def rss(child):
    """Resident memory, KiB."""
    return int(re.search(r"VmRSS:\s+(\d+)", Path(f"/proc/{child.pid}/status").read_text())[1])


def certificate():
    """A certificate of its own for localhost: the files of it and of its key."""
    cert, key = scratch / "cert.pem", scratch / "key.pem"
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2",
                    "-subj", "/CN=localhost", "-keyout", key, "-out", cert], check=True, capture_output=True)
    return cert, key


def nginx(name, port, upstream, listen="", server="", http="", scheme="http"):
    """One worker, kept connections on both sides, nothing buffered on disk."""
    conf = scratch / f"{name}.conf"
    temp = "".join(f"{n}_temp_path {scratch}/{name}-{n};" for n in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    conf.write_text(f"""
user root; daemon off; master_process off; pid {scratch}/{name}.pid; worker_processes 1; error_log {scratch}/{name}.error;
worker_rlimit_nofile 20000;
events {{ worker_connections {4 * NGINX_POOL}; }}
http {{
  access_log off; {temp} keepalive_requests 100000000; client_max_body_size 0; proxy_request_buffering off; proxy_max_temp_file_size 0; {http}
  upstream next {{ server 127.0.0.1:{upstream}; keepalive {NGINX_POOL}; keepalive_requests 100000000; }}
  server {{
    listen 127.0.0.1:{port} {listen} backlog={NGINX_POOL}; {server}
    location / {{ proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $http_host; proxy_pass {scheme}://next; }}
  }}
}}""")
    return start(name, NGINX, "-c", conf, "-e", scratch / f"{name}.error")


def traced(origin):
    """Flags that trace one request of a hundred. The service takes the spans, too."""
    return f"--traces.endpoint=http://127.0.0.1:{origin}", "--traces.protocol=http", "--traces.sample-ratio=0.01"


class Node:
    """One `piko server`, ready. `under`: a program that runs it, and its flags. `logs`: as a user starts it."""

    def __init__(self, name, join=None, config=None, flags=(), under=(), logs=False, binary=None):
        self.ports = {p: free_port() for p in ("proxy", "upstream", "admin", "cluster.gossip", "cluster.peer")}
        args = [f"--{p}.bind-addr=127.0.0.1:{n}" for p, n in self.ports.items()]
        if join:
            args.append(f"--cluster.join=127.0.0.1:{join.ports['cluster.gossip']}")
        if config:
            file = scratch / f"{name}.yaml"
            file.write_text(json.dumps(config))
            args.append(f"--config.path={file}")
        quiet = [] if logs else ["--proxy.access-log.disable=true", "--log.level=warn"]
        self.process = start(name, *under, binary or PIKO, "server", *quiet, *args, *flags)
        wait_for(f"{name} is ready", self.ready, 120 if under else 30)

    def ready(self):
        if self.process.poll() is not None:
            sys.exit(f"a node ended with {self.process.returncode} at its start; its log is in {scratch}")
        return get(self.admin, "/ready")[0] == 200

    proxy = property(lambda self: self.ports["proxy"])
    upstream = property(lambda self: self.ports["upstream"])
    admin = property(lambda self: self.ports["admin"])

    def metric(self, name):
        found = re.search(rf"^{name} (\S+)".encode(), get(self.admin, "/metrics")[1], re.M)
        return float(found[1]) if found else 0.0

    def tunnels(self):
        return self.metric("piko_upstreams_connected_upstreams")


def agent(name, upstream, *listeners, flags=(), under=(), logs=False, binary=None, scheme="http"):
    quiet = [] if logs else ["--access-log.disable=true", "--log.level=warn"]
    return start(name, *under, binary or PIKO, "agent", f"--endpoints={','.join(listeners)}", f"--connect.url={scheme}://127.0.0.1:{upstream}", *quiet, *flags)


def forwarded(node, origin):
    """TCP to the service by `piko forward`, the node and an agent. Returns the forwarded port, and the two new processes."""
    port = free_port()
    ends = [start("agent-tcp", PIKO, "agent", "tcp", "bytes", origin, f"--connect.url=http://127.0.0.1:{node.upstream}"),
            start("forward", PIKO, "forward", "tcp", port, "bytes", f"--connect.url=http://127.0.0.1:{node.proxy}")]
    wait_for("the forwarded port answers", lambda: get(port)[0] == 200)
    return port, ends
