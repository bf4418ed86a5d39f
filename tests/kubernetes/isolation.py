"""Scenarios: an object that is invalid, contested or not understood closes itself, and nothing else."""

import copy
import os
import random

from controller import Controller, load_balancer
from namespace import Namespace
from testkit.daemons import run, wait_for
from testkit.load import steady

NGINX = "nginx.ingress.kubernetes.io/"
NOBODY, EVERYBODY = "192.0.2.1", "10.0.0.0/8"


def annotated(manifest, annotations):
    manifest["metadata"]["annotations"] |= annotations
    return manifest


def ingress_guards(piko):
    nodes = Controller(piko).start(piko)
    nodes.add_backends(piko, "a", "marked")
    piko.kubectl("annotate", "service", "marked", f"piko/allow_ips={NOBODY}")

    def site(name, backend="a", **annotations):
        return nodes.ingress(name, f"{name}.example.org", {"/": backend}, **annotations)

    def path(name, text, **annotations):
        return nodes.ingress(name, "shop.example.org", {text: "a"}, **annotations)

    password = {NGINX + "auth-type": "basic"}
    piko.apply(
        annotated(site("password"), password),
        annotated(site("ignored", ignore_annotations=NGINX + "auth-type"), password),
        annotated(site("listed"), {NGINX + "whitelist-source-range": NOBODY}),
        annotated(site("harmless"), {NGINX + "rewrite-target": "/", NGINX + "cors-allow-origin": "*"}),
        annotated(site("unknown"), {"traefik.ingress.kubernetes.io/router.entrypoints": "vpn"}),
        annotated(site("confined"), {NGINX + "rewrite-target": "/public"}),
        annotated(site("empty"), {NGINX + "whitelist-source-range": ""}),
        site("backend", "marked"),
        annotated(path("canary", "/denied"), {NGINX + "canary": "true"}),
        site("shop"),
        path("denied", "/denied", allow_ips=NOBODY),
        path("allowed", "/allowed", allow_ips=EVERYBODY, timeout="5m"),
        path("login", "/login", basic_auth="user:password"),
        path("pattern", "/admin(/|$)(.*)", allow_ips=NOBODY),
        path("partial", "/v[0-9]+/ops", allow_ips=NOBODY),
        path("deep", "/api/.*/admin", allow_ips=NOBODY),
        path("shorter", "/api/v1"),
        path("longer", "/admin/help"),
        nodes.ingress("hostless", "", {"/": "a"}),
        nodes.ingress("wildcard", "*.example.org", {"/": "a"}),
        nodes.ingress("own", "app.tunnel.example.com", {"/": "a"}),
        load_balancer("balancer", nodes.class_name, [(80, "TCP")], hosts="*.apps.example.org"),
    )
    hosts = {"password": 503, "ignored": "a", "listed": 403, "harmless": "a", "backend": 503, "other": "a"}
    hosts |= {"unknown": 503, "confined": 503, "empty": 503}
    nodes.expect({f"{name}.example.org/": result for name, result in hosts.items()} | {"app.tunnel.example.com/": "a"})
    paths = {"": "a", "denied": 403, "DENIED;x": 404, "allowed": "a", "login": 401, "admin/users": 503, "admins": "a"}
    paths |= {"v2/ops": 503, "api/v1/admin": 503, "admin/help": "a"}
    nodes.expect({f"shop.example.org/{name}": result for name, result in paths.items()})
    nodes.expect({"shop.example.org/denied": 403}, {"x-forwarded-for": NOBODY, "x-real-ip": NOBODY})
    nodes.expect({"shop.example.org/login": "a"}, {"authorization": "Basic dXNlcjpwYXNzd29yZA=="})
    for endpoint, status in {"shop.example.org": 404, "hostless": 404, "balancer": 404, "_.example.org": 503}.items():
        nodes.expect({"listed.example.org/": status}, {"x-piko-endpoint": f"{endpoint}.{piko.name}"})

    for name, text in {"password": "auth-type", "backend": "piko/allow_ips", "pattern": "not a plain path"}.items():
        nodes.wait_for_event(piko, name, text)
        nodes.wait_for_status(piko, f"ingresses/{name}", None)
    nodes.wait_for_event(piko, "harmless", "rewrite-target", "Unsupported")
    nodes.wait_for_event(piko, "hostless", "no catch-all host", "Unsupported")
    nodes.wait_for_status(piko, "ingresses/hostless", None)
    piko.apply(site("password"))
    nodes.wait_for_event(piko, "password", "192.0.2.7", "Published")
    piko.kubectl("scale", "statefulset/piko", "--replicas=0")
    wait_for("the node to stop", lambda: not piko.pods())
    piko.apply(site("late"))
    nodes.wait_for_event(piko, "late", "no node", "Pending")


def deleted_namespace(piko):
    other = Namespace(piko.cluster, f"{piko.name}-other")
    nodes = Controller(piko).start(piko, other)
    for namespace, name in (piko, "shop"), (other, "team"):
        nodes.add_backends(namespace, "a")
        namespace.apply(nodes.ingress(name, f"{name}.example.org", {"/": "a"}))
    nodes.expect({"shop.example.org/": "a", "team.example.org/": "a"})
    other.kubectl("delete", "roles", "--all")
    nodes.expect({"shop.example.org/": "a", "team.example.org/": 503})
    piko.kubectl("delete", "namespace", other.name)
    piko.apply(nodes.ingress("shop", "shop.example.org", {"/": "a"}, allow_ips=NOBODY))
    nodes.expect({"shop.example.org/": 403})
    nodes.restart_agents()
    piko.apply(nodes.ingress("blog", "blog.example.org", {"/": "a"}))
    nodes.expect({"shop.example.org/": 403, "blog.example.org/": "a"})


def stale_agent(piko):
    """One of two agents loses the API server, and misses a new guard."""
    nodes = Controller(piko).start(piko)
    nodes.add_backends(piko, "a")
    piko.apply(*(nodes.ingress(name, f"{name}.example.org", {"/": "a"}) for name in ("shop", "blog")))
    agents = nodes.agent_addresses()
    nodes.wait_for_metric(agents, 'piko_agent_discovered_listeners{source="kubernetes"} 2')
    ip = agents[0].split(":")[0]
    rules = [f"OUTPUT -d {ip} -p tcp --sport 6443 -j DROP", f"INPUT -s {ip} -p tcp --dport 6443 -j REJECT"]
    for rule in rules:
        run("iptables", "--wait", "--insert", *rule.split())
    try:
        piko.apply(nodes.ingress("shop", "shop.example.org", {"/": "a"}, allow_ips=NOBODY))
        nodes.wait_for_metric(agents[:1], 'piko_agent_discovery_up{source="kubernetes"} 0')
        with steady({"blog": lambda: nodes.check({"blog.example.org/": "a"})}, piko.report):
            wait_for("the guard", lambda: all(nodes.check({"shop.example.org/": 403}) for _ in range(50)))
    finally:
        for rule in rules:
            run("iptables", "--wait", "--delete", *rule.split())


def break_object(rng, manifest):
    manifest = copy.deepcopy(manifest)
    if manifest["kind"] == "Ingress" and rng.random() < 0.4:
        [path] = manifest["spec"]["rules"][0]["http"]["paths"]
        if rng.random() < 0.5:
            path["path"] += rng.choice(["(/|$)(.*)", ".*", "$"])
        else:
            path["backend"]["service"] |= rng.choice([{"name": "missing"}, {"port": {"name": "missing"}}])
        return manifest
    faults = {
        "piko/alow_ips": NOBODY, "piko/allow_ips": "ten", "piko/timeout": "soon", "piko/basic_auth": "user",
        "piko/scheme": "ftp", "piko/endpoint": "a.b", "piko/logins": "[", "piko/port": "none", "piko.priority": "1",
        NGINX + "auth-url": "http://auth.test", "konghq.com/plugins": "key", NGINX + "whitelist-source-range": "x",
    }  # fmt: skip
    return annotated(manifest, dict([rng.choice(list(faults.items()))]))


def one_broken_object(piko):
    """A property test: random objects share hosts under a wildcard, and one at a time gets a random fault."""
    seed = int(os.environ["SEED"])
    piko.report(f"SEED={seed}")
    rng, nodes = random.Random(seed), Controller(piko).start(piko)
    nodes.add_backends(piko, "a", "b")
    guards = [({}, None), ({"timeout": "9s"}, None), ({"allow_ips": EVERYBODY}, None)]
    guards += [({"allow_ips": NOBODY}, 403), ({"basic_auth": "user:password"}, 401)]
    names = rng.sample([(host, path) for host in "pqrs" for path in ("/", "/x", "/x/y", "/z")], 10)
    objects, expected = {}, {}
    for index, (host, path) in enumerate([*names, ("*", "/"), ("t", None), ("u", None)]):
        (keys, status), backend = guards[0] if host == "*" else rng.choice(guards), rng.choice("ab")
        name, host = f"{rng.choice('cdefgh')}{index}", f"{host}.example.org"
        url = host.replace("*", "any") + (path or "/")
        expected[url] = status or backend
        if path:
            objects[url] = nodes.ingress(name, host, {path: backend}, **keys)
        else:
            objects[url] = load_balancer(name, nodes.class_name, [(80, "TCP")], hosts=host, **keys)
            port = piko.get(f"services/{backend}")["spec"]["ports"][0]["targetPort"]
            piko.apply(piko.endpoint_slice(name, [{"name": "tcp", "port": port}]))
    piko.apply(*objects.values())
    nodes.expect(expected)
    for url in rng.sample(list(objects), len(objects)):
        others = {other: result for other, result in expected.items() if other != url}
        # A guard that the whole host has comes before the 503.
        closed = (401, 403, 503)
        throughout = others | {url: (expected[url], *closed)}
        with steady({url: lambda throughout=throughout: nodes.check(throughout)}, piko.report):
            for _ in range(3):
                manifest = objects[url]
                resource = {"Ingress": "ingresses/", "Service": "services/"}[manifest["kind"]]
                resource += manifest["metadata"]["name"]
                piko.apply(break_object(rng, manifest))
                nodes.wait_for_status(piko, resource, None)
                nodes.expect(others | {url: closed})
                piko.apply(manifest)
                wait_for("the address", lambda resource=resource: nodes.status(piko, resource))
                nodes.expect(expected)


SCENARIOS = [deleted_namespace, stale_agent, one_broken_object, ingress_guards]
