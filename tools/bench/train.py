#!/usr/bin/env python3
"""Load for `make profile`: train.py PROGRAM. What nodes and agents do all day, some seconds each, over one node and two: small
requests by HTTP/1 and HTTP/2, bodies, TCP, TLS, policies, tokens, a plugin, logs and traces. All of it ends in good order: a program writes its counts when it ends."""
import signal, subprocess, sys
from pathlib import Path

import parts
import policies
import workloads
from closed_loop import saturate
from load import flags, h2load, transfer, wrk
from parts import API_KEY, Node, agent, certificate, children, free_port, get, start, traced, wait_for
from measure import serves_all
from production import guards, loads
from production.rounds import Options
from systems import start_piko

#: One that has not ended by then has no counts, and the profile would be of something else.
PATIENCE = 60
KEY = "0123456789abcdef0123456789abcdef"


def guarded(origin):
    """A token, an IP list, a rate limit, routes and header edits."""
    policy = {"access": {"deny_ips": policies.DENY_IPS}, "rate_limit": policies.RATE_LIMIT,
              "routes": [{"path": f"/old{n}", "redirect": f"/new{n}"} for n in range(5)],
              "headers": {"request": {"set": {"x-team": "a"}}, "response": {"set": {"x-frame-options": "deny"}}}}
    node = Node("node-guarded", config={"proxy": {"auth": {"hmac_secret_key": KEY}, "endpoints": {"shop": policy}}})
    policies.serve("guarded", node, origin, ["shop"])
    (parts.scratch / "key").write_text(KEY)
    token = subprocess.check_output([parts.PIKO, "token", "new", "--endpoints=shop", f"--key-file={parts.scratch}/key"], text=True)
    policies.wrk(node, [{"Host": "shop.example.com", "Authorization": f"Bearer {token.strip()}"}], 5)


def transformed(origin):
    """A body through a plugin. With only short header values in the profile, LLVM copies a plugin's output byte by byte."""
    plugin = {"name": "a", "path": str(parts.ROOT / "tests/plugins/streams.wasm"), "config": "a"}
    node = Node("node-transform", config={"plugins": [plugin], "plugin_cache_dir": f"{parts.scratch}/cache"})
    agent("agent-transform", node.upstream, f"bench/127.0.0.1:{origin}")
    wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
    size = 16 << 20
    status, body = get(node.proxy, f"/bytes/{size}", {**parts.HEADERS, "x-a-response": "same"})
    if (status, len(body)) != (200, size):
        sys.exit(f"the transform responded with {status} and {len(body)} bytes; logs are in {parts.scratch}")


def realistic():
    target = start_piko(parts.PIKO, workloads.REALISTIC)
    wait_for("every endpoint responds", lambda: serves_all(target), 60)
    for connections in (4, 64):
        saturate(target, connections, 6)


def main():
    parts.PIKO = Path(sys.argv[1]).resolve()
    for rows, seconds in ((loads.rows, 1.5), (guards.rows, 1)):
        list(rows(Options(1, seconds, is_training=True)))
    list(loads.rows(Options(1, 5, ("1 kB, HTTP/2",), is_training=True)))
    origin = free_port()
    service = start("origin", parts.PIKO, "bench", "origin", "--bind", f"127.0.0.1:{origin}")
    cert, key = certificate()
    a = Node("node-a")
    b = Node("node-b", join=a)
    p = Node("node-plugin", config={"plugins": [API_KEY], "plugin_cache_dir": f"{parts.scratch}/cache"})
    t = Node("node-tls", flags=(f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}"))
    # One pair writes access logs, as by default, and traces.
    watched = {"logs": True, "flags": traced(origin)}
    w = Node("node-watched", **watched)
    for n, (node, way) in enumerate(((a, {}), (p, {}), (t, {}), (w, watched))):
        agent(f"agent-{n}", node.upstream, f"bench/127.0.0.1:{origin}", **way)
        wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
    wait_for("the endpoint is known to the other node", lambda: get(b.proxy)[0] == 200)
    for connections, seconds in ((64, 5), (256, 3), (16, 4), (4, 5), (1, 3)):
        wrk(a.proxy, seconds, connections)
    # The link between nodes gets its lanes after a second.
    wrk(b.proxy, 4)
    wrk(p.proxy, 6)
    wrk(w.proxy, 5)
    guarded(origin)
    transformed(origin)
    realistic()
    for size in (500, 10_000):
        wrk(a.proxy, 2, post=size)
    for size in (1 << 10, 64 << 10):
        wrk(a.proxy, 2, path=f"/bytes/{size}")
    for clients, streams in ((10, 10), (64, 1)):
        h2load(a.proxy, 2, clients, streams)
    for url in (f"http://127.0.0.1:{a.proxy}/", f"https://127.0.0.1:{t.proxy}/"):
        subprocess.run(["wrk", "-t1", "-c16", "-d2s", "-H", "Connection: close", *flags(), url], check=True, capture_output=True)
    tcp, _ = parts.forwarded(a, origin)
    wrk(tcp, 2)
    for up in (False, True):
        for port in (a.proxy, b.proxy, tcp):
            transfer(port, up)
    # Agents first, as they would wait for nodes that are gone; then the rest.
    for child in reversed(children[:]):
        if child is service or child.args[0] != str(parts.PIKO):
            continue
        child.send_signal(signal.SIGTERM)
        if child.wait(PATIENCE):
            sys.exit(f"{child.args[1]} ended with {child.returncode}; logs are in {parts.scratch}")
        children.remove(child)


try:
    main()
finally:
    parts.stop_all()
