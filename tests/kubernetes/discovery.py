"""Scenarios: agents that publish Services and Ingresses, as in docs/guides/kubernetes-services.md."""

import functools
import json
import time

import guide
from backend import ECHO_PORT, HTTP_PORT
from controller import GUIDE, Controller, ingress, load_balancer
from namespace import Namespace
from testkit.client import request
from testkit.daemons import check, wait_for
from testkit.load import steady, tcp_echo, udp_echo
from testkit.program import CheckError


def services_guide(piko):
    """The guide, word for word but for the image, the nodes' URL and the namespace."""
    nodes = Controller(piko, "piko")
    piko.shell(guide.commands("piko token new", GUIDE).replace("*.default", f"*.{piko.name}"))
    nodes.install({"agent": {"discovery": {"namespaces": [piko.name]}}})
    piko.add_service("web", 80, HTTP_PORT)
    piko.apply(guide.values("kind: Ingress", GUIDE))
    wait_for("the Ingress", lambda: nodes.get("shop.example.org").status == 200)
    nodes.wait_for_status(piko, "ingresses/shop", [{"hostname": "tunnel.example.com"}])

    database = guide.values("{name: db}", GUIDE)
    del database["spec"]["selector"]
    piko.apply(database, piko.endpoint_slice("db", [{"port": ECHO_PORT}]))
    wait_for("the port", lambda: tcp_echo((nodes.ip, 15032)))
    status = [{"hostname": "tunnel.example.com", "ports": [{"port": 15032, "protocol": "TCP"}]}]
    nodes.wait_for_status(piko, "services/db", status)

    piko.apply(guide.values("name: traefik", GUIDE), ingress("app", "one.apps.example.org", {"/": "web"}, "traefik"))
    nodes.start_traefik()
    wait_for("a request through Traefik", lambda: nodes.get("one.apps.example.org").status == 200)
    check(b"404 page not found" in nodes.get("two.apps.example.org").body, "another host does not reach Traefik")
    # Traefik copies the status of its Service.
    nodes.wait_for_status(piko, "ingresses/app", [{"hostname": "tunnel.example.com"}])

    account = f"--as=system:serviceaccount:{piko.name}:tunnel-piko-agent"
    for denied in (["get", "secrets"], ["get", "configmap/piko"], ["get", "services", "--namespace=default"]):
        try:
            piko.kubectl(account, *denied)
        except CheckError as error:
            check("Forbidden" in str(error), error)
        else:
            raise CheckError(f"the agent may {' '.join(denied)}")
    piko.check_no_restarts()


def ingress_rules(piko):
    nodes = Controller(piko).start(piko)
    longest = "x" * 63
    nodes.add_backends(piko, "a", "b", "c", longest)
    paths = {"/v1": "a", "=/v1/exact": "b", "/v1/deep/": "c", "/v1-deep": "b", "/gone": "gone", "/headless": "headless"}
    headless = {"clusterIP": "None", "ports": [{"name": "http", "port": 80}]}
    piko.apply(
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "headless"}, "spec": headless},
        nodes.ingress("paths", "paths.example.org", paths),
        nodes.ingress("wildcard", "*.w.example.org", {"/": "a"}),
        nodes.ingress("exact", "app.w.example.org", {"/x": "b"}, default="c"),
        nodes.ingress("longest", "longest.example.org", {"/": longest}),
        nodes.ingress("hostless", "", {"/": "c"}),
        nodes.ingress("guarded", "guarded.example.org", {"/": "a"}, allow_ips="192.0.2.1"),
        nodes.ingress("typo", "typo.example.org", {"/": "a"}, alow_ips="192.0.2.1"),
        nodes.ingress("forbidden", "example.net", {"/": "a"}),
    )
    nodes.expect({
        "paths.example.org/v1": "a", "paths.example.org/v1/": "a", "paths.example.org/v11": 404,
        "paths.example.org/v1/exact": "b", "paths.example.org/v1/exact/": "a", "paths.example.org/v1/deep": "c",
        "paths.example.org/v1-deep": "b", "paths.example.org/V1": 404, "paths.example.org/gone": 503,
        "paths.example.org/headless": 503, "x.w.example.org/": "a", "y.x.w.example.org/": 404,
        "app.w.example.org/x": "b", "app.w.example.org/y": "c", f"hostless.{piko.name}.tunnel.example.com/": "c",
        "guarded.example.org/": 403, "typo.example.org/": 503, "longest.example.org/": longest,
    })  # fmt: skip
    nodes.wait_for_status(piko, "ingresses/wildcard", [{"ip": "192.0.2.7"}])
    for name, text in [("typo", "piko/alow_ips"), ("forbidden", "example.net"), ("paths", "Service gone")]:
        nodes.wait_for_event(piko, name, text)
    nodes.wait_for_status(piko, "ingresses/forbidden", None)

    piko.kubectl("patch", "service", "a", "--type=json", '-p=[{"op":"replace","path":"/spec/ports/0/port","value":81}]')
    nodes.add_backends(piko, "gone")
    piko.apply(nodes.ingress("typo", "fixed.example.org", {"/": "a"}))
    piko.apply(nodes.ingress("exact", "new.example.org", {"/": "b"}))
    moved = {"fixed.example.org/": "a", "new.example.org/": "b", "app.w.example.org/x": None}
    nodes.expect(moved | {"paths.example.org/v1": "a", "paths.example.org/gone": "gone"})
    nodes.wait_for_status(piko, "ingresses/typo", [{"ip": "192.0.2.7"}])
    piko.apply(ingress("typo", "fixed.example.org", {"/": "a"}, "other"))
    nodes.expect({"fixed.example.org/": None})
    nodes.wait_for_status(piko, "ingresses/typo", None)


def namespace_conflicts(piko):
    other = Namespace(piko.cluster, f"{piko.name}-other")
    nodes = Controller(piko).start(piko, other)
    nodes.add_backends(other, "thief")
    nodes.add_backends(piko, "owner")
    other.apply(nodes.ingress("old", "old.example.org", {"/": "thief"}))
    nodes.expect({"old.example.org/": "thief"})
    # Creation times have a resolution of one second.
    time.sleep(1)
    piko.apply(nodes.ingress("shop", "shop.example.org", {"/": "owner"}))
    owned = {"shop.example.org/": "owner"}
    nodes.expect(owned)
    with steady({"owner": functools.partial(nodes.check, owned)}, piko.report):
        other.apply(nodes.ingress("old", "shop.example.org", {"/": "thief"}))
        nodes.wait_for_event(other, "old", f"belongs to the namespace {piko.name}")
        nodes.wait_for_status(other, "ingresses/old", None)
        piko.shell("helm upgrade tunnel deploy/helm/piko --reuse-values --set=agent.gracePeriodSeconds=9 --wait")
    piko.kubectl("delete", "ingress", "shop")
    nodes.expect({"shop.example.org/": "thief"})


def load_balancer_ports(piko):
    other = Namespace(piko.cluster, f"{piko.name}-other")
    nodes = Controller(piko).start(piko, other)

    def apply(namespace, name, *ports, **options):
        service = load_balancer(name, nodes.class_name, ports, **options)
        targets = [port | {"port": ECHO_PORT} for port in service["spec"]["ports"]]
        namespace.apply(service, namespace.endpoint_slice(name, targets))

    def status(*ports):
        ports = [{"port": port, "protocol": protocol} for port, protocol in ports]
        return [{"ip": "192.0.2.7", "ipMode": "Proxy", "ports": ports}]

    def is_closed(port):
        try:
            return not tcp_echo((nodes.ip, port))
        except (OSError, CheckError):
            return True

    apply(piko, "echo", (15001, "TCP"), (15001, "UDP"))
    nodes.wait_for_status(piko, "services/echo", status((15001, "TCP"), (15001, "UDP")))
    wait_for("both protocols", lambda: tcp_echo((nodes.ip, 15001)) and udp_echo((nodes.ip, 15001)))
    apply(other, "waiting", (15001, "TCP"))
    apply(piko, "outside", (80, "TCP"))
    nodes.wait_for_event(other, "waiting", "TCP port 15001 belongs to")
    nodes.wait_for_event(piko, "outside", "80")

    for name in ("deleted", "auto"):
        apply(piko, name, (5432, "TCP"), remote_port="auto")
        granted = wait_for("a port", lambda name=name: nodes.status(piko, f"services/{name}"))
    piko.kubectl("delete", "service", "deleted")
    auto = (nodes.ip, granted[0]["ports"][0]["port"])
    wait_for("the chosen port", lambda: tcp_echo(auto))
    with steady({"auto": lambda: tcp_echo(auto)}, piko.report):
        piko.kubectl("rollout", "restart", "deployment/tunnel-piko-agent")
        piko.kubectl("rollout", "status", "deployment/tunnel-piko-agent")
    check(nodes.status(piko, "services/auto") == granted, "the port has changed")

    free = 15002 if auto[1] != 15002 else 15003
    piko.kubectl("patch", "service", "echo", "--type=json", "-p", json.dumps(
        [{"op": "replace", "path": "/spec/ports/0/port", "value": free}]))  # fmt: skip
    nodes.wait_for_status(other, "services/waiting", status((15001, "TCP")))
    wait_for("both ports", lambda: tcp_echo((nodes.ip, free)) and tcp_echo((nodes.ip, 15001)))
    piko.kubectl("patch", "service", "echo", '-p={"spec": {"type": "NodePort"}}')
    wait_for("the port to close", lambda: is_closed(free))


def api_server_restart(piko):
    nodes = Controller(piko).start()
    nodes.add_backends(piko, "web")
    piko.apply(nodes.ingress("before", "before.example.org", {"/": "web"}))
    served = {"before.example.org/": "web"}
    nodes.expect(served)
    cluster_ip = piko.get("services/web")["spec"]["clusterIP"]
    wait_for("kube-proxy, which the agents fall back to", lambda: request(f"{cluster_ip}:80", "GET", "/"))
    agents = nodes.agent_addresses()
    with steady({"Ingress": functools.partial(nodes.check, served)}, piko.report):
        with piko.cluster.api_server_stopped():
            nodes.wait_for_metric(agents, 'piko_agent_discovery_up{source="kubernetes"} 0')
        piko.apply(nodes.ingress("after", "after.example.org", {"/": "web"}))
        nodes.wait_for_metric(agents, 'piko_agent_discovered_listeners{source="kubernetes"} 2')
    nodes.expect({"after.example.org/": "web"})
    nodes.wait_for_status(piko, "ingresses/after", [{"ip": "192.0.2.7"}])
    piko.check_no_restarts()


def discovery_times(piko):
    nodes = Controller(piko).start(piko)
    nodes.add_backends(piko, "web")
    times = []
    for n in range(11):
        began = time.monotonic()
        piko.post("ingresses", nodes.ingress(f"i{n}", f"i{n}.example.org", {"/": "web"}), "apis/networking.k8s.io/v1")
        wait_for("the Ingress", lambda n=n: nodes.get(f"i{n}.example.org").status == 200, 0.01)
        times.append(time.monotonic() - began)
    # The first may also wait for the backend.
    piko.report(f"a new Ingress serves: median {sorted(times[1:])[5]:.2f} s, maximum {max(times[1:]):.2f} s")

    piko.kubectl("scale", "deployment/tunnel-piko-agent", "--replicas=0")
    wait_for("the agents to stop", lambda: not nodes.agent_addresses())
    for n in range(1000):
        piko.post("services", load_balancer(f"s{n:03}", nodes.class_name, [(80, "TCP")], hosts=f"s{n}.example.org"))
        endpoints = piko.endpoint_slice(f"s{n:03}", [{"name": "tcp", "port": HTTP_PORT}])
        piko.post("endpointslices", endpoints, "apis/discovery.k8s.io/v1")
    with piko.timed("1,000 Services, from scaling the agents up to the last status"):
        with piko.timed("1,000 Services, from scaling the agents up to all hosts at the node"):
            piko.kubectl("scale", "deployment/tunnel-piko-agent", "--replicas=2")
            wait_for("the hosts", lambda: nodes.active_claims() == 1011)
        wait_for("the last status", lambda: nodes.status(piko, "services/s999"), 0.1)
    has_status = lambda service: service["spec"]["type"] != "LoadBalancer" or service["status"]["loadBalancer"]  # noqa: E731
    wait_for("every status", lambda: all(map(has_status, piko.get("services")["items"])))
    piko.kubectl("patch", "endpointslice", "s999", "--type=merge", '-p={"endpoints": []}')
    with piko.timed("1,000 Services, until a removed pod gets no requests"):
        nodes.expect({"s999.example.org/": 503})


SCENARIOS = [services_guide, ingress_rules, namespace_conflicts, load_balancer_ports]
# They disturb the whole cluster.
EXCLUSIVE = [api_server_restart, discovery_times]
