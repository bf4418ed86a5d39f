#!/usr/bin/env python3
"""h2spec.py [H2SPEC]: runs h2spec (github.com/summerwind/h2spec) against the proxy port: by h2c, over two nodes, and by TLS.

Debian has no package of it, so CI runs tests/e2e/proxy/h2_conformance.rs instead."""
import re, shutil, subprocess, sys

from parts import PIKO, ROOT, Node, agent, certificate, free_port, scratch, start, stop_all, wait_for

#: h2spec names no endpoint: this plugin does it.
ROUTED = {"plugins": [{"name": "all", "path": str(ROOT / "plugins/dist/path-router.wasm"), "endpoints": ["*"],
                       "config": {"routes": [{"path": "/", "endpoint": "bench"}]}}]}
#: http2/3.5/2. Without TLS the port speaks HTTP/1, too, and answers a wrong preface as a bad request.
WRONG_PREFACE = "Sends invalid connection preface"


def passes(h2spec, name, node, tls=False):
    url = f"{'https' if tls else 'http'}://127.0.0.1:{node.proxy}/"
    wait_for("the service answers", lambda: subprocess.run(["curl", "-skf", "-m", "5", url], capture_output=True).returncode == 0)
    command = [h2spec, "--strict", "--port", str(node.proxy), *(["--tls", "--insecure"] if tls else [])]
    said = subprocess.run(command, capture_output=True, text=True, timeout=600).stdout
    counts = re.search(r"\d+ tests, .* (\d+) failed", said)
    failed = re.findall(r"× \d+: (.*)", said.partition("Failures:")[2])
    print(f"{name}: {counts[0] if counts else said}", *failed, sep="\n  ")
    return bool(counts) and int(counts[1]) == (0 if tls else failed.count(WRONG_PREFACE))


def main():
    h2spec = shutil.which(sys.argv[1] if sys.argv[1:] else "h2spec")
    if not h2spec:
        sys.exit("h2spec was not found: get it from https://github.com/summerwind/h2spec, and give its path")
    origin = free_port()
    start("origin", PIKO, "bench", "origin", "--bind", f"127.0.0.1:{origin}")
    cert, key = certificate()
    near = Node("near", config=ROUTED)
    far = Node("far", join=near, config=ROUTED)
    secure = Node("secure", config=ROUTED, flags=(f"--proxy.tls.cert={cert}", f"--proxy.tls.key={key}"))
    for n, node in enumerate((near, secure)):
        agent(f"agent-{n}", node.upstream, f"bench/127.0.0.1:{origin}")
    if not all([passes(h2spec, "h2c", near), passes(h2spec, "two nodes", far), passes(h2spec, "TLS", secure, tls=True)]):
        sys.exit(f"cases have failed; logs are in {scratch}")


try:
    main()
finally:
    stop_all()
shutil.rmtree(scratch)
