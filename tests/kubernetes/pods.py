"""Scenarios: which pods of a Service get requests."""

import concurrent.futures
import json
import time

from cluster import PAUSE_IMAGE
from controller import Controller
from installation import AGENTS
from testkit.client import request
from testkit.daemons import check, wait_for
from testkit.load import steady

# One kept-alive connection. `/unready` closes the port of the readiness probe, `/refuse` closes that of the service,
# and `/slow` responds after SIGTERM.
CONNECTION = r"""
while read -r _ path _; do
  while read -r line && [ ${#line} -gt 1 ]; do :; done
  case $path in
    /unready) kill $PROBE ;;
    /refuse) kill $PPID ;;
    /slow) : > /dev/shm/slow; until [ -e /dev/shm/stopping ]; do sleep 0.2; done; sleep 2 ;;
    /await-slow) until [ -e /dev/shm/slow ]; do sleep 0.2; done ;;
  esac
  printf 'HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s' ${#HOSTNAME} $HOSTNAME
done
"""
# It keeps listening after SIGTERM. Closing the port under load would reset the connections in its accept queue, and no
# proxy may retry a POST that it has sent on one of them.
SERVER = """
nc -ll -p 8081 -e /busybox true & export PROBE=$!
nc -ll -p 8080 -e /busybox sh -c "$CONNECTION" &
trap ': > /dev/shm/stopping; sleep 8; exit' TERM
wait
"""


def deploy(piko, name, replicas):
    container = {
        "name": "app",
        "image": PAUSE_IMAGE,
        "command": ["/busybox", "sh", "-c", SERVER],
        "env": [{"name": "CONNECTION", "value": CONNECTION}],
        "ports": [{"name": "app", "containerPort": 8080}],
        "readinessProbe": {"tcpSocket": {"port": 8081}, "periodSeconds": 1, "timeoutSeconds": 10},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    security = {"runAsNonRoot": True, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}}
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container], "securityContext": security}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    piko.apply({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
    piko.kubectl("rollout", "status", f"deployment/{name}")
    return set(piko.pods(f"app={name}"))


def service(name, app, **spec):
    spec |= {"selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": "app"}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def serving_pod(nodes, path="/", method="GET"):
    response = request(f"{nodes.ip}:8000", method, path, {"host": "app.example.org"})
    check(response.status == 200, f"{response.status} {response.headers['x-piko-error']}")
    return response.body.decode()


def expect_pods(nodes, what, pods, path="/"):
    """Waits until 100 requests reach exactly these pods, and reports when another got its last request."""
    began = last = time.monotonic()

    def reached():
        nonlocal last
        pod = serving_pod(nodes, path)
        last = last if pod in pods else time.monotonic()
        return pod

    wait_for(what, lambda: {reached() for _ in range(100)} == pods, 0)
    nodes.piko.report(f"{what}: 100 requests reach {len(pods)}, and no other after {last - began:.2f} s")


def count_in_logs(piko, text):
    return piko.kubectl("logs", f"--selector={AGENTS}", "--tail=-1").count(text)


def ready_pods(piko):
    nodes = Controller(piko).start(piko)
    blue, green = deploy(piko, "blue", 10), deploy(piko, "green", 1)
    paths = {"/": "app", "/headless": "headless"}
    piko.apply(service("app", "blue"), service("headless", "blue", clusterIP="None"))
    piko.apply(nodes.ingress("app", "app.example.org", paths))
    expect_pods(nodes, "ten pods", blue)
    expect_pods(nodes, "a headless Service", blue, "/headless")

    unready = serving_pod(nodes, "/unready")
    wait_for("the probe", lambda: not piko.get(f"pods/{unready}")["status"]["containerStatuses"][0]["ready"], 0.05)
    expect_pods(nodes, "an unready pod", blue - {unready})
    clients = {method: lambda method=method: serving_pod(nodes, "/", method) for method in ("GET", "POST", "PATCH")}
    refusing = serving_pod(nodes, "/refuse")
    # The agents close their idle connections to it after 1.5 s.
    time.sleep(3)
    with steady(clients, piko.report):
        expect_pods(nodes, "a ready pod that refuses connections", blue - {unready, refusing})
        piko.kubectl("rollout", "restart", "deployment/blue")
        piko.kubectl("rollout", "status", "deployment/blue")
        wait_for("the old pods to stop", lambda: not blue & set(piko.pods("app=blue")))
        piko.apply(service("app", "green"))
        expect_pods(nodes, "another selector", green)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        slow = pool.submit(serving_pod, nodes, "/slow")
        serving_pod(nodes, "/await-slow")
        piko.kubectl("scale", "deployment/green", "--replicas=0")
        check({slow.result()} == green, "a terminating pod did not finish its request")
    nodes.expect({"app.example.org/": 503})
    nodes.wait_for_event(piko, "app", "has no ready pods")
    changes, registrations = count_in_logs(piko, "listener changed"), count_in_logs(piko, "hosts granted")
    piko.report(f"{changes} changes, {registrations} registrations")
    check(registrations == 2, "an agent registered the listener again")


def role_without_slices(piko):
    """The role of release 0.4.0."""
    nodes = Controller(piko).start(piko)
    role = piko.get(f"roles/{piko.name}:tunnel-piko-agent", "apis/rbac.authorization.k8s.io/v1")
    role["rules"] = [rule for rule in role["rules"] if rule["resources"] != ["endpointslices"]]
    piko.kubectl("replace", "--filename=-", input=json.dumps(role))
    nodes.restart_agents()
    blue, green = deploy(piko, "blue", 1), deploy(piko, "green", 1)
    piko.apply(service("app", "blue"), service("headless", "blue", clusterIP="None"))
    piko.apply(nodes.ingress("app", "app.example.org", {"/": "app", "/headless": "headless"}))
    expect_pods(nodes, "the cluster IP", blue)
    with steady({"GET": lambda: serving_pod(nodes)}, piko.report):
        piko.apply(service("app", "green"))
        expect_pods(nodes, "another selector", green)
    nodes.wait_for_event(piko, "app", "is headless")
    check(count_in_logs(piko, "using cluster IPs") == 2, "each agent must warn once")


SCENARIOS = [ready_pods, role_without_slices]
