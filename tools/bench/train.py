#!/usr/bin/env python3
"""Load for tools/pgo: train.py PROGRAM. What nodes and agents do all day, some seconds each, over one node and two: small
requests by HTTP/1 and HTTP/2, bodies, TCP, TLS, a plugin, logs and traces. All of it ends in good order: a program writes its counts when it ends."""
import signal, sys
from pathlib import Path

import parts
from load import h2load, transfer, wrk
from parts import API_KEY, Node, agent, certificate, children, free_port, get, start, traced, wait_for

#: One that has not ended by then has no counts, and the profile would be of something else.
PATIENCE = 60


def main():
    parts.PIKO = Path(sys.argv[1]).resolve()
    origin = free_port()
    service = start("origin", parts.PIKO, "bench", "origin", "--bind", f"127.0.0.1:{origin}")
    cert, key = certificate()
    a = Node("node-a")
    b = Node("node-b", join=a)
    p = Node("node-plugin", config={"plugins": [API_KEY], "plugin_cache_dir": f"{parts.scratch}/cache"})
    t = Node("node-tls", flags=(f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}"))
    # What no load reaches is optimised for size: so one pair writes access logs, as by default, and traces.
    watched = {"logs": True, "flags": traced(origin)}
    w = Node("node-watched", **watched)
    for n, (node, way) in enumerate(((a, {}), (p, {}), (t, {}), (w, watched))):
        agent(f"agent-{n}", node.upstream, f"bench/127.0.0.1:{origin}", **way)
        wait_for("the endpoint is there", lambda: node.tunnels() >= 1)
    wait_for("the endpoint is known to the other node", lambda: get(b.proxy)[0] == 200)
    for connections, seconds in ((64, 6), (256, 3), (1, 2)):
        wrk(a.proxy, seconds, connections)
    # The link between nodes gets its lanes after a second.
    wrk(b.proxy, 4)
    wrk(p.proxy, 6)
    wrk(w.proxy, 8)
    wrk(t.proxy, 2, tls=True)
    for size in (500, 10_000):
        wrk(a.proxy, 2, post=size)
    for size in (1 << 10, 64 << 10):
        wrk(a.proxy, 2, path=f"/bytes/{size}")
    for clients, streams in ((10, 10), (64, 1)):
        h2load(a.proxy, 2, clients, streams)
    tcp, _ = parts.forwarded(a, origin)
    wrk(tcp, 2)
    for up in (False, True):
        for port in (a.proxy, b.proxy, tcp):
            transfer(port, up)
    # Agents first, as they would wait for nodes that are gone; then the rest.
    for child in reversed(children[:]):
        if child is service:
            continue
        child.send_signal(signal.SIGTERM)
        if child.wait(PATIENCE):
            sys.exit(f"{child.args[1]} ended with {child.returncode}; logs are in {parts.scratch}")
        children.remove(child)


try:
    main()
finally:
    parts.stop_all()
