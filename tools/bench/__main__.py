#!/usr/bin/env python3
"""make bench-features: the same load, interleaved, against the service itself, a plain Pingora reverse proxy, NGINX -> NGINX,
one node and two nodes. Prints a report; `--only PART,PART` runs some parts, `--write` replaces all results in docs/benchmarks-features.md.

Everything runs on loopback, is bounded in time, and ends with this script.
"""
import argparse, os, random, re, resource, shutil, subprocess, sys, time
from pathlib import Path
from statistics import median

import instructions, load, overload, pairs, parts
from load import Busy, h2load, idle_kib, loop_once, plugin_us, transfer, with_client, wrk
from parts import API_KEY, CURVE, NGINX_POOL, PIKO, ROOT, Node, agent, cpu, free_port, get, nginx, rss, scratch, start, stop, traced, wait_for
from peers import start_rathole
from report import Rounds, table

LOOP_TIMEOUT_MS = 10
TWICE = "NGINX → NGINX"
DEFAULT = "one node, access logs"
WEBSOCKET = "one node, tunnel by WebSocket"
PLUGIN = "one node, api-key plugin"
PAIR = (TWICE, "one node")
VERSUS_NGINX = ("NGINX requests/s", "Piko requests/s", "Piko ÷ NGINX", "NGINX CPU µs/request", "Piko CPU µs/request", "Piko ÷ NGINX")
#: A duel has so many times the rounds of a table.
DUEL_ROUNDS = 12
#: Comparisons with NGINX use twice the rounds at this length: more samples reduce the error, longer ones do not.
SHORT_SECONDS = 0.5
#: From this many connections on, rounds are longer so that connection setup does not dominate them.
MANY_CONNECTIONS, LONG_SECONDS = 1024, 3


def shuffled(names):
    """The order of a round. In a fixed one, each path would always follow the same other, and feel what that left behind."""
    return random.sample(list(names), len(names))


def hop(name, workers, port, upstream, listen="", server=""):
    return {f"{name} {n + 1}": nginx(f"nginx-{port}-{n}", port, upstream, f"{listen} reuseport", server) for n in range(workers)}


class Bench:
    def __init__(self, options):
        self.options = options
        self.targets, self.sections = [], []
        origin = self.origin_port = free_port()
        self.origin = start("origin", PIKO, "bench", "origin", "--bind", f"127.0.0.1:{origin}")
        plain = free_port()
        self.plain = start("plain", PIKO, "bench", "plain", "--bind", f"127.0.0.1:{plain}", "--service", f"127.0.0.1:{origin}")
        first, self.nginx_second, self.nginx_workers, self.nginx = self.fastest_nginx(origin)
        self.a = Node("node-a")
        self.b = Node("node-b", join=self.a)
        self.agent = agent("agent", self.a.upstream, f"bench/127.0.0.1:{origin}")
        # The same node and agent, with plugins on the way.
        # Another endpoint of that node has a plugin that loops when it is asked to.
        chaos = {"name": "chaos", "path": str(ROOT / "tests/plugins/chaos.wasm"), "endpoints": ["loop"], "timeout": f"{LOOP_TIMEOUT_MS}ms"}
        self.p = Node("node-p", config={"plugins": [API_KEY, chaos], "plugin_cache_dir": f"{scratch}/cache"})
        p_agent = agent("agent-p", self.p.upstream, f"bench/127.0.0.1:{origin}", f"loop/127.0.0.1:{origin}")
        logging = Node("node-logs", logs=True)
        logging_agent = agent("agent-logs", logging.upstream, f"bench/127.0.0.1:{origin}", logs=True)
        wrapped = Node("node-websocket")
        wrapped_agent = agent("agent-websocket", wrapped.upstream, f"bench/127.0.0.1:{origin}", flags=["--connect.transport=websocket"])
        #: Each path: its port, and the processes whose time counts.
        self.paths = {
            "service itself": (origin, {}),
            "plain Pingora": (plain, {"proxy": self.plain}),
            TWICE: (first, self.nginx),
            "one node": (self.a.proxy, {"node": self.a.process, "agent": self.agent}),
            DEFAULT: (logging.proxy, {"node": logging.process, "agent": logging_agent}),
            PLUGIN: (self.p.proxy, {"node": self.p.process, "agent": p_agent}),
            WEBSOCKET: (wrapped.proxy, {"node": wrapped.process, "agent": wrapped_agent}),
            "two nodes": (self.b.proxy, {"node": self.b.process, "second node": self.a.process, "agent": self.agent}),
        }
        if binary := os.environ.get("RATHOLE"):
            public, (server, client) = start_rathole(binary, {"bench": origin})
            self.paths["rathole (TCP)"] = (public["bench"], {"server": server, "client": client})
        else:
            print("skipping rathole: set RATHOLE to the path of its binary", file=sys.stderr)
        for name, (port, _) in self.paths.items():
            wait_for(f"{name} answers", lambda: get(port)[0] == 200)
            wrk(port, 1)

    def fastest_nginx(self, origin):
        """Two hops with one or two workers each, whichever is faster at 64 connections: both ports, the workers per hop, and the processes."""
        paths, inner = {}, {}
        for workers in (1, 2):
            first, inner[workers] = free_port(), free_port()
            paths[workers] = first, hop("second", workers, inner[workers], origin) | hop("first", workers, first, inner[workers])
            wait_for("NGINX responds", lambda: get(first)[0] == 200)
        rates = self.rounds(list(paths), lambda port: wrk(port, SHORT_SECONDS), paths=paths)[0]
        best = max(paths, key=rates.of)
        return paths[best][0], inner[best], best, paths[best][1]

    def other_first_hop(self, *settings):
        """A path through the same second hop, and the processes of its own first one."""
        port = free_port()
        first = hop("first", self.nginx_workers, port, self.nginx_second, *settings)
        return (port, self.nginx | first), first.values()

    def target(self, what, value):
        self.targets.append((what, f"{value:.2f}"))

    def compare(self, what, figures, of, to):
        self.targets.append((what, figures.ratio_with_error(of, to)))

    def section(self, title: str, method: str, head: tuple[str, ...], rows: list[tuple[object, ...]]) -> None:
        self.sections += ["", f"### {title}", "", method, "", *table(head, rows)]

    def duel(self, what, of, to, rate):
        """Two paths whose ratio is close to 1. A core's speed changes by a seventh from one round to the next,
        however long they are: 12 rounds leave an error of 0.05. So a duel has many short ones."""
        rates = Rounds((of, to))
        for _ in range(DUEL_ROUNDS * self.options.rounds):
            for name in shuffled((of, to)):
                rates.add(name, rate(self.paths[name][0]))
        self.compare(f"{what} ({DUEL_ROUNDS * self.options.rounds} rounds)", rates, of, to)

    def rounds(self, names, run, rounds=None, paths=None):
        """Runs each path in turn, several times. Requests a second, CPU seconds per 10,000 requests by process, p50, p99."""
        rates, costs, p50, p99 = (Rounds(names) for _ in range(4))
        for _ in range(rounds or self.options.rounds):
            for name in shuffled(names):
                port, processes = (paths or self.paths)[name]
                before = {p: cpu(c) for p, c in processes.items()}
                got = run(port)
                rates.add(name, got.rate)
                costs.add(name, {p: (cpu(c) - before[p]) / got.requests * 1e4 for p, c in processes.items()})
                p50.add(name, got.p50), p99.add(name, got.p99)
        return rates, costs, p50, p99

    @staticmethod
    def cost(costs, name):
        return {p: median(c[p] for c in costs.figures[name]) for p in costs.figures[name][0]}

    @staticmethod
    def cpu_ratio(costs, of, to):
        return median(sum(a.values()) / sum(b.values()) for a, b in zip(costs.figures[of], costs.figures[to]))

    # The parts, in the order of the report.

    def requests(self):
        names = [name for name in self.paths if name != TWICE]
        rates, costs, _, _ = self.rounds(names, lambda port: wrk(port, self.options.seconds))
        rows = [(name, rates.ratio_with_error(name, "one node"), ", ".join(f"{p} {100 * v:.1f}" for p, v in self.cost(costs, name).items()))
                for name in names]
        self.section("Throughput by configuration", f"GET, 64 connections, rounds of {self.options.seconds} s.",
                     ("path", "requests/s ÷ one node", "CPU µs/request"), rows)

    def instructions(self):
        if not shutil.which("valgrind"):
            return
        ways = {"GET": {}, "GET, with access logs, the default": {"logs": True}, "POST, 500 bytes": {"post": 500}, "GET, 1 % traced": {"flags": traced(self.origin_port)}}
        found = [(what, instructions.of(str(n), self.origin_port, **way)) for n, (what, way) in enumerate(ways.items())]
        rows = [(what, *(f"{count[program]:,.0f}" for program in ("node", "agent"))) for what, count in found]
        self.section("Instructions per request", "User space only, counted once by callgrind.", ("request", "node", "agent"), rows)

    def system_calls(self):
        rows = []
        for name in (TWICE, "one node", DEFAULT):
            port, processes = self.paths[name]
            if calls := instructions.system_calls(port, processes.values()):
                total = calls.pop("total")
                rows.append((name, f"{total:.1f}", ", ".join(f"{call} {count:.1f}" for call, count in sorted(calls.items()) if count >= 0.1)))
            else:
                rows.append((name, "", "not counted: strace needs root"))
        self.section("System calls per request", "One connection, counted once by strace.", ("path", "total", "by call"), rows)

    def latency(self):
        names = [name for name in self.paths if name not in (TWICE, "rathole (TCP)")]
        _, _, p50, p99 = self.rounds(names, lambda port: wrk(port, 1, 1))
        rows = [(name, p50.ratio_with_error(name, "one node"), p99.ratio_with_error(name, "one node")) for name in names if name != "one node"]
        self.section("Latency by configuration", "GET, one connection, rounds of 1 s.", ("path", "p50 ÷ one node", "p99 ÷ one node"), rows)

    def versus_nginx(self, label: str, rates: Rounds, costs: Rounds) -> tuple[str, ...]:
        """A table row with the columns of VERSUS_NGINX."""
        micros = (100 * median(sum(c.values()) for c in costs.figures[name]) for name in PAIR)
        return (label, *(f"{rates.of(name):,.0f}" for name in PAIR), rates.ratio_with_error("one node", TWICE),
                *(f"{value:.0f}" for value in micros), f"{self.cpu_ratio(costs, 'one node', TWICE):.2f}")

    def bodies(self):
        rows, rounds = [], 2 * self.options.rounds
        for what, args in (("GET, 1 KiB", {"path": "/bytes/1024"}), ("GET, 64 KiB", {"path": "/bytes/65536"}),
                           ("POST, 500 bytes", {"post": 500}), ("POST, 10 kB", {"post": 10_000})):
            rates, costs, _, _ = self.rounds(PAIR, lambda port: wrk(port, SHORT_SECONDS, **args), rounds)
            rows.append(self.versus_nginx(what, rates, costs))
        self.section("Request and response bodies", f"64 connections, {rounds} rounds of {SHORT_SECONDS} s.", ("request", *VERSUS_NGINX), rows)

    def tls(self):
        cert, key = parts.certificate()
        twice, first = self.other_first_hop("ssl", f"ssl_certificate {cert}; ssl_certificate_key {key};")
        node = Node("node-tls", flags=(f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}"))
        behind = agent("agent-tls", node.upstream, f"bench/127.0.0.1:{self.origin_port}")
        paths = {TWICE: twice, "one node": (node.proxy, {"node": node.process, "agent": behind})}
        wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
        rates, costs, _, _ = self.rounds(list(paths), lambda port: wrk(port, 2, tls=True), paths=paths)
        self.section("TLS clients", "GET, rounds of 2 s.", ("connections", *VERSUS_NGINX), [self.versus_nginx("64", rates, costs)])
        for process in (*first, node.process, behind):
            stop(process)

    def http2(self):
        if not shutil.which("h2load"):
            return
        twice, first = self.other_first_hop("http2")
        paths = {TWICE: twice, "one node": self.paths["one node"]}
        wait_for("NGINX answers HTTP/2", lambda: h2load(twice[0], 1, 1, 1).requests > 0)
        rows = []
        for clients, streams, busy in ((1, 1, 0), (64, 1, 0), (10, 10, 0), (10, 100, 0), (64, 1, 16), (10, 10, 16), (10, 100, 16)):
            with Busy(busy):
                rates, costs, _, _ = self.rounds(list(paths), lambda port: h2load(port, self.options.seconds, clients, streams), self.options.rounds if not busy else 4, paths)
            beside = f", beside {busy} busy processes" if busy else ""
            rows.append(self.versus_nginx(f"{clients} × {streams}{beside}", rates, costs))
        self.section("HTTP/2 clients", f"h2load without TLS, rounds of {self.options.seconds} s; 4 rounds beside busy processes.",
                     ("connections × streams", *VERSUS_NGINX), rows)
        for process in first:
            stop(process)

    def bulk(self):
        tcp, ends = parts.forwarded(self.a, self.origin_port)
        compared = ("plain Pingora", TWICE, "one node", WEBSOCKET, "two nodes", "rathole (TCP)")
        ports = {name: self.paths[name][0] for name in compared if name in self.paths} | {"piko forward, one node (TCP)": tcp}
        names = list(ports)
        speed = {up: Rounds(names) for up in (False, True)}
        for _ in range(self.options.rounds):
            for name in shuffled(names):
                for up in speed:
                    speed[up].add(name, transfer(ports[name], up))
        for process in ends:
            stop(process)
        rows = [(name, f"{speed[False].of(name):.0f}", f"{speed[True].of(name):.0f}") for name in names]
        self.section("Bulk transfer", "256 MiB on one connection with curl.", ("path", "download MiB/s", "upload MiB/s"), rows)
        self.duel("download, one node ÷ plain Pingora", "one node", "plain Pingora", lambda port: transfer(port, False))
        self.duel("upload, one node ÷ plain Pingora", "one node", "plain Pingora", lambda port: transfer(port, True))

    def long_line(self):
        """The agent is 100 ms away (round trip) from its node."""
        far = Node("node-far")
        relay = load.delayed(far.upstream, 0.05)
        behind = agent("agent-far", relay, f"bench/127.0.0.1:{self.origin_port}")
        wait_for("the far endpoint answers", lambda: get(far.proxy)[0] == 200)
        for up in (False, True):
            mbit = median(transfer(far.proxy, up, 128) for _ in range(3)) * 8 * 1.048576
            self.target(f"one stream with a 100 ms round trip, {'upload' if up else 'download'}, Mbit/s (3 rounds)", mbit)
        stop(behind), stop(far.process)

    def plugins(self):
        port = self.p.proxy
        cut = [loop_once(port) for _ in range(50)]
        calm, disturbed = [], []
        for _ in range(self.options.rounds):
            for looping, p99s in ((False, calm), (True, disturbed)):
                p99s.append(with_client(port, looping, LOOP_TIMEOUT_MS / 1e3, lambda: wrk(port, 1, 1).p99))
        self.target("one plugin with four host calls, p50 µs (`piko plugin bench`)", plugin_us(1))
        self.target("five such plugins in a chain, p50 µs", plugin_us(5))
        self.target("looping plugin aborted, ms after its timeout (median of 50)", median(cut) - LOOP_TIMEOUT_MS)
        self.target("p99 of other requests, with ÷ without a looping plugin", median(disturbed) / median(calm))

    def traces(self):
        """What tracing one request of a hundred costs node and agent."""
        ratio, error = pairs.cpu_ratio(self.origin_port, {"flags": traced(self.origin_port)}, {}, 3 * self.options.rounds)
        self.targets.append(("1 % of the requests traced ÷ none, CPU", f"{ratio:.3f} ± {error:.3f}"))

    def routable(self):
        soon = subprocess.run([PIKO, "bench", "routable", "--url", f"http://127.0.0.1:{self.a.upstream}", "--proxy", f"127.0.0.1:{self.b.proxy}",
                               "--service", f"127.0.0.1:{self.origin_port}"], capture_output=True, text=True, check=True).stdout
        self.target("route propagation to a second node, p99 ms", float(soon.split()[1]))

    def overload(self):
        """More requests than a service can do, with limits that fit it and without."""
        rows = []
        for what, proxy in (("without limits", overload.NONE), ("with limits", overload.LIMITS)):
            node = Node("node-overload", config={"proxy": proxy})
            behind = agent("agent-overload", node.upstream, f"bench/127.0.0.1:{overload.service()}")
            wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
            (at, _), (above, refused) = (overload.goodput(node.proxy, times, self.options.seconds + 3) for times in (1, 3))
            rows.append((what, f"{at:.0f}", f"{above:.0f}", f"{refused:.1f}"))
            stop(behind), stop(node.process)
        self.section("Overload", f"A service with a capacity of {overload.CAPACITY:.0f} requests/s, a client timeout of {overload.PATIENCE:.0f} s, one run.",
                     ("node", "goodput at capacity, requests/s", "at 3 × capacity", "p50 ms to a 503"), rows)

    def memory(self):
        """What one more idle thing costs, in a node of its own."""
        count = self.options.idle
        node = Node("node-idle")
        tunnels = []
        # The first batch also fills the allocator's spare pages. The others differ by half a KiB a tunnel.
        for batch in (1, 2, 3, 4):
            start(f"idle-{batch}", PIKO, "bench", "tunnels", "--url", f"http://127.0.0.1:{node.upstream}", "--tunnels", count)
            wait_for("the tunnels are open", lambda: node.tunnels() >= batch * count, 60)
            time.sleep(2)
            tunnels.append(rss(node.process))
        rows = [("tunnel", f"{(tunnels[-1] - tunnels[0]) / (3 * count):.1f}")]
        stop(node.process)
        for kind, label in (("silent client", "client before its first request"), ("kept client", "keep-alive client"), ("WebSocket", "WebSocket")):
            node = Node("node-idle")
            service = load.websocket_service() if kind == "WebSocket" else self.origin_port
            behind = agent("agent-idle", node.upstream, f"bench/127.0.0.1:{service}")
            wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
            rows.append((label, f"{idle_kib(node.process, node.proxy, kind, count):.1f}"))
            stop(behind), stop(node.process)
        self.section("Memory per idle connection", f"Growth of the node's RSS, in batches of {count:,} connections after a warm-up batch.", ("connection", "KiB"), rows)

    def curve(self):
        """The cost of a request by how many connections there are."""
        rows = []
        short, long = 2 * self.options.rounds, max(1, self.options.rounds // 2)
        for connections in CURVE:
            rounds, seconds = (short, SHORT_SECONDS) if connections < MANY_CONNECTIONS else (long, LONG_SECONDS)
            # Fill the connection pools before measuring.
            self.rounds(PAIR, lambda port: wrk(port, seconds, connections), 1)
            rates, costs, _, _ = self.rounds(PAIR, lambda port: wrk(port, seconds, connections), rounds)
            rows.append(self.versus_nginx(f"{connections:,}", rates, costs))
        self.section("Other connection counts", f"GET, {short} rounds of {SHORT_SECONDS} s; from {MANY_CONNECTIONS:,} connections on, {long} rounds of {LONG_SECONDS} s.",
                     ("connections", *VERSUS_NGINX), rows)


PARTS = ("curve", "bodies", "tls", "http2", "requests", "latency", "instructions", "system_calls", "bulk", "long_line", "plugins", "traces", "routable", "overload", "memory")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=12)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--idle", type=int, default=1000, help="idle connections and tunnels of each kind")
    parser.add_argument("--only", help="these parts: " + ", ".join(PARTS))
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    chosen = options.only.split(",") if options.only else PARTS
    if unknown := set(chosen) - set(PARTS):
        sys.exit(f"no such part: {', '.join(unknown)}; there are {', '.join(PARTS)}")
    if options.write and PIKO != (ROOT / "bin" / "piko").resolve():
        sys.exit("--write publishes results for bin/piko only, as built by `make piko`: unset PIKO")
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 20_000), hard))
    bench = Bench(options)
    for part in PARTS:
        if part in chosen:
            print(f"… {part}", file=sys.stderr, flush=True)
            getattr(bench, part)()
    model = re.search(r"model name\s*:\s*(.*)", Path("/proc/cpuinfo").read_text())
    version = subprocess.check_output([PIKO, "--version"], text=True).strip()
    build = "built by `make piko`" if options.write else f"at {PIKO}"
    baseline = subprocess.run([parts.NGINX, "-v"], capture_output=True, text=True).stderr.split("/")[-1].strip()
    head = [f"Measured on {time.strftime('%Y-%m-%d')} with {version}, {build}, and NGINX {baseline} (`keepalive {NGINX_POOL}`, workers per hop: {bench.nginx_workers}).",
            f"Hardware: {os.cpu_count()} cores ({model[1] if model else 'unknown'}), Linux {os.uname().release.split('-')[0]}. "
            f"{options.rounds} rounds unless stated otherwise.", "", f"Command: `python3 tools/bench {' '.join(sys.argv[1:])}`"]
    if bench.targets:
        bench.section("Other measurements", "One node and one agent unless stated otherwise.", ("measurement", "value"), bench.targets)
    report = "\n".join(head + bench.sections) + "\n"
    print(report)
    if options.write:
        page = ROOT / "docs" / "benchmarks-features.md"
        mark = "<!-- written by make bench-features -->\n"
        page.write_text(page.read_text().split(mark)[0] + mark + report)


try:
    main()
finally:
    parts.stop_all()
# Access logs and uploads fill a gigabyte. After a failure they stay, to be read.
shutil.rmtree(scratch)
