"""Scenarios: what an operator does to a healthy installation."""

import time

import guide
from installation import AGENTS, CHART, KEYS, SMALL, merge
from testkit.daemons import check, run, wait_for
from testkit.program import ROOT

# This chart has neither `admin.open_probes` nor a Service of its own for UDP, so an upgrade has much to change.
RELEASE, RELEASE_VERSION = "d9f24c05", "0.3.0"


def install(piko):
    # The worst case: a lookup just before the first pod has an address is cached for 30 s.
    piko.cluster.dns.response_code(f"piko.{piko.name}.svc.cluster.local")
    with piko.timed("helm install, to three ready pods"):
        piko.install({"server": SMALL})
        piko.wait_for_rollout()
    with piko.timed("deletion of all pods, to three ready pods"):
        piko.delete_nodes()
        piko.wait_for_rollout()
    piko.check_no_restarts()


def single_replica(piko):
    piko.add_volumes(1)
    # An arbitrary user, as OpenShift assigns one.
    piko.start({"userId": 1000680000, "server": {"replicas": 1, "persistence": {"enabled": True}}})
    with piko.revocation_holds(), piko.timed("restart, to a ready pod"):
        piko.restart()
        piko.wait_for_rollout()
    wait_for("a refusal", piko.client(piko.revoked_token).is_refused)


def agent_first(piko):
    piko.install(piko.values({"server": {"replicas": 0}}))
    wait_for("the agents", lambda: {pod["status"]["phase"] for pod in piko.pods(AGENTS).values()} == {"Running"})
    # Longer than the default of connect.timeout, and than three liveness probes.
    time.sleep(45)
    piko.upgrade("--set=server.replicas=1")
    piko.wait_until_serving()
    piko.check_no_restarts()


def restart(piko):
    piko.start({"server": {"replicas": 2}})
    with piko.steady_clients():
        with piko.timed("restart of two nodes"):
            piko.restart()
            piko.wait_for_rollout()
        piko.kubectl("rollout", "restart", "deployment/piko-agent")
        piko.kubectl("rollout", "status", "deployment/piko-agent")
    piko.check_no_restarts()


def upgrade(piko):
    piko.start()
    with piko.steady_clients():
        before = piko.pod_ids()
        piko.upgrade("--set=server.config.proxy.timeout=45s")
        piko.wait_for_rollout()
        check(not before & piko.pod_ids(), "a changed configuration did not replace every pod")
        piko.run("helm", "rollback", "piko")
        piko.wait_for_rollout()
    piko.check_no_restarts()


def install_released_chart(piko, values, *flags):
    """Installs the chart of `RELEASE` with the current image, and revokes a token once the pods are one cluster."""
    run("git", "-c", "safe.directory=*", "archive", "--prefix=released/", f"--output={piko.dir}/released.tar",
        RELEASE, "deploy", cwd=ROOT)
    piko.run("tar", "xf", "released.tar")
    probes = {"httpHeaders": [{"name": "authorization", "value": f"Bearer {piko.admin_token}"}]}
    piko.install(merge(values, {"server": {"probes": probes}}), *flags, chart=f"released/{CHART}")
    pods = piko.wait_until_ready()
    wait_for("one cluster", lambda: all(len(piko.active_members(pod)) == len(pods) for pod in pods))
    piko.wait_until_serving()
    piko.revoke()


def upgrade_from_release(piko):
    install_released_chart(piko, piko.values())
    with piko.steady_clients():
        piko.upgrade()
        piko.wait_until_serving()


def persistence(piko):
    piko.start()
    piko.add_volumes(3)
    with piko.steady_clients():
        piko.shell(guide.commands("--cascade=orphan"))
        for pod in piko.wait_for_rollout():
            check(any("persistentVolumeClaim" in volume for volume in pod["spec"]["volumes"]), "a pod has no claim")
        # The StatefulSet must still be able to update its pods.
        piko.restart()
        piko.wait_for_rollout()
    with piko.revocation_holds():
        piko.delete_nodes()
        piko.wait_until_serving()
    piko.client(piko.revoked_token).is_refused()


def scale(piko):
    piko.start()
    with piko.steady_clients():
        for replicas in (5, 1, 3):
            piko.upgrade(f"--set=server.replicas={replicas}")
            piko.wait_for_rollout()
        before = piko.pod_ids()
        # The second upgrade finds the autoscaler in place.
        for _ in range(2):
            piko.upgrade("--set=server.autoscaling.enabled=true")
            check(len(piko.wait_for_rollout()) == 3 and piko.pod_ids() == before, "autoscaling replaced pods")


def kustomize(piko):
    with piko.timed("kubectl apply, to three ready pods"):
        piko.shell(guide.commands("apply --server-side -k deploy"))
        piko.wait_for_rollout()
    piko.kubectl("delete", "--kustomize=deploy/kubernetes", "--cascade=foreground")

    piko.release = "prod-piko"
    overlay = guide.values("namePrefix")
    container = {"name": "piko", "env": [*KEYS, {"name": "PIKO_PROXY_DOMAINS", "value": "tunnel.example.com"}]}
    patch = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "piko"}}
    piko.write("overlay/keys.yaml", patch | {"spec": {"template": {"spec": {"containers": [container]}}}})
    overlay["patches"].append({"path": "keys.yaml"})
    piko.write("overlay/kustomization.yaml", overlay)
    piko.kubectl("apply", "--server-side", "--kustomize=overlay")
    piko.install(piko.values({"server": {"enabled": False}, "agent": {"url": "http://prod-piko-public:8001"}}))
    piko.wait_until_serving()
    piko.revoke()
    with piko.steady_clients():
        piko.restart()
        piko.wait_for_rollout()


SCENARIOS = [
    persistence,
    upgrade,
    upgrade_from_release,
    kustomize,
    restart,
    scale,
    install,
    single_replica,
    agent_first,
]
