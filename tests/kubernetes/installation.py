"""Piko in one namespace: its keys, its Helm release, and the state of its pods."""

import contextlib
import secrets
import time

import guide
from namespace import Namespace
from testkit.client import request
from testkit.daemons import check, wait_for
from testkit.load import HttpClient, steady
from testkit.program import Program

CHART = "deploy/helm/piko"
NODES = "app.kubernetes.io/name=piko"
AGENTS = "app.kubernetes.io/name=piko-agent"
# Several installations share the node.
SMALL = {"resources": {"requests": {"cpu": "50m"}}}
# Authentication of clients and operators, in addition to the guide's for agents.
KEYS = [
    {"name": f"PIKO_{port}_AUTH_HMAC_SECRET_KEY", "valueFrom": {"secretKeyRef": {"name": "test-keys", "key": key}}}
    for port, key in [("PROXY", "clients.key"), ("ADMIN", "admin.key")]
]


def merge(base, *overrides):
    """Merges values as Helm does: maps by key, anything else by replacement."""
    for override in overrides:
        is_map = isinstance(base, dict) and isinstance(override, dict)
        base = base | {key: merge(base.get(key), value) for key, value in override.items()} if is_map else override
    return base


def is_ready(pod):
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


class Installation(Namespace):
    def __init__(self, cluster, name, binary):
        super().__init__(cluster, name)
        self.piko = Program(binary, self.dir)
        self.env["PATH"] = f"{binary.parent}:{self.env['PATH']}"
        self.notes = []
        #: The StatefulSet, and the prefix of the Services.
        self.release = "piko"
        self.shell(guide.commands("piko token key"))
        keys = {name: secrets.token_hex(32) for name in ("clients.key", "admin.key")}
        for file, key in keys.items():
            self.piko.write(file, key)
        self.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "test-keys"}, "stringData": keys})
        self.admin_token = self.token("admin.key", "--admin")
        self.client_token = self.token("clients.key", "--endpoints=web")
        self.revoked_token = self.token("clients.key", "--endpoints=web")

    def token(self, key, *flags):
        return self.piko.output("token", "new", f"--key-file={key}", *flags).strip()

    def report(self, note):
        self.notes.append(note)

    @contextlib.contextmanager
    def timed(self, what):
        began = time.monotonic()
        yield
        self.report(f"{what}: {time.monotonic() - began:.1f} s")

    def values(self, *overrides):
        """The guide's example of nodes and agents, with authentication on every port."""
        values = merge(guide.values("tokenSecret"), {"server": SMALL, "agent": SMALL})
        values["server"]["env"] += KEYS
        return merge(values, *overrides)

    def install(self, values, *flags, chart=CHART):
        self.run("helm", "install", self.release, chart, f"--values={self.write('values.yaml', values)}", *flags)

    def upgrade(self, *flags):
        self.run("helm", "upgrade", self.release, CHART, "--reuse-values", *flags)

    def start(self, *overrides):
        """Installs `values`, waits until they serve, and revokes a token."""
        self.install(self.values(*overrides))
        self.wait_until_serving()
        self.revoke()

    def add_volumes(self, replicas):
        for ordinal in range(replicas):
            self.add_volume(f"data-{self.release}-{ordinal}")

    def pods(self, selector=NODES):
        return {pod["metadata"]["name"]: pod for pod in self.get(f"pods?labelSelector={selector}")["items"]}

    def pod_ids(self):
        return {pod["metadata"]["uid"] for pod in self.pods().values()}

    def admin_get(self, address, path):
        return request(address, "GET", path, {"authorization": f"Bearer {self.admin_token}"})

    def members(self, pod):
        """The IDs and statuses of the nodes that a pod knows."""
        response = self.admin_get(f"{pod['status']['podIP']}:8002", "/status/cluster/nodes")
        check(response.status == 200, f"{pod['metadata']['name']}: {response.status} {response.body}")
        return [(node["id"], node["status"]) for node in response.json()]

    def wait_until_ready(self):
        """Waits until exactly the wanted pods are up to date and ready, and returns them."""

        def ready():
            stateful_set = self.get(f"statefulsets/{self.release}", "apis/apps/v1")
            status, pods = stateful_set["status"], list(self.pods().values())
            check(status.get("observedGeneration") == stateful_set["metadata"]["generation"], "not observed yet")
            revision = status["updateRevision"]
            current = [pod for pod in pods if pod["metadata"]["labels"]["controller-revision-hash"] == revision]
            return len(pods) == sum(map(is_ready, current)) == stateful_set["spec"]["replicas"] and pods

        return wait_for("the pods to be ready", ready)

    def active_members(self, pod):
        return {node for node, status in self.members(pod) if status == "active"}

    def wait_for_rollout(self):
        """Like `wait_until_ready`, and fails unless the pods are one cluster by then."""
        pods = self.wait_until_ready()
        views = [self.active_members(pod) for pod in pods]
        # Gossip about the last join may still be in flight, so the views need only be connected.
        connected = views[0]
        for view in views * len(views):
            connected = connected | view if connected & view else connected
        check(all(view <= connected for view in views), f"the pods are ready as separate clusters: {views}")
        return pods

    def wait_until_serving(self):
        self.wait_for_rollout()
        self.kubectl("rollout", "status", "deployment", f"--selector={AGENTS}")
        wait_for("the endpoint", self.client(self.client_token).is_served)

    def revoke(self):
        address = f"{self.cluster_ip(f'{self.release}-admin')}:8002"
        # Each Service gets its endpoints on its own. With the chart of 0.3.0, `/ready` needs a token.
        wait_for("the admin Service", lambda: self.admin_get(address, "/ready").status == 200)
        url = f"--server.url=http://{address}"
        token = self.piko.write("revoked.token", self.revoked_token)
        self.piko.output("token", "revoke", token, url, env={"PIKO_STATUS_TOKEN": self.admin_token})

    def client(self, token, port=8000, **options):
        return HttpClient((self.cluster_ip(f"{self.release}-public"), port), token, **options)

    def served_clients(self, **options):
        return {
            "new connections": self.client(self.client_token, **options).is_served,
            "kept-alive connection": self.client(self.client_token, keep_alive=True, **options).is_served,
        }

    def steady_clients(self, more=None, **options):
        """Fails if a request through the Service is lost, or if the revoked token is accepted."""
        revoked = {"revoked token": self.client(self.revoked_token, **options).is_refused}
        return steady(self.served_clients(**options) | revoked | (more or {}), self.report)

    def revocation_holds(self, **options):
        """Tolerates an outage, but fails if the revoked token is accepted."""
        client = self.client(self.revoked_token, **options)
        return steady({"revoked token": client.is_not_accepted}, lambda note: self.report(f"revoked token: {note}"))

    def restart(self):
        self.kubectl("rollout", "restart", f"statefulset/{self.release}")

    def delete_nodes(self):
        self.kubectl("delete", "pods", f"--selector={NODES}")

    def check_no_restarts(self):
        for name, pod in (self.pods() | self.pods(AGENTS)).items():
            statuses = pod["status"].get("containerStatuses", [])
            check(not any(status["restartCount"] for status in statuses), f"{name} has restarted")
