"""One Kubernetes namespace with a working directory, in which kubectl and helm run as a user would type them."""

import json
import os

from cluster import NODE_IP
from testkit.daemons import run, wait_for
from testkit.program import ROOT, CheckError


class Namespace:
    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name
        self.dir = cluster.scratch / "namespaces" / name
        self.dir.mkdir(parents=True)
        (self.dir / "deploy").symlink_to(ROOT / "deploy")
        self.env = os.environ | {"KUBECONFIG": str(cluster.kubeconfig(name))}
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        wait_for("the default service account", lambda: self.get("serviceaccounts/default"))

    def run(self, *command, **options):
        return run(*command, cwd=self.dir, env=self.env, **options)

    def shell(self, script):
        return self.run("bash", "-euo", "pipefail", "-c", script)

    def kubectl(self, *arguments, **options):
        return self.run("kubectl", *arguments, **options)

    def get(self, resource, api="api/v1"):
        return self.cluster.get(f"/{api}/namespaces/{self.name}/{resource}")

    def post(self, resource, content, api="api/v1"):
        return self.cluster.get(f"/{api}/namespaces/{self.name}/{resource}", content)

    def apply(self, *objects):
        self.kubectl("apply", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def write(self, name, content):
        """Writes a YAML file in the working directory, and returns its path."""
        return self.cluster.daemons.write(self.dir / name, content)

    def cluster_ip(self, service):
        return self.get(f"services/{service}")["spec"]["clusterIP"]

    def add_service(self, name, port, node_port, port_name=""):
        """A Service for a server of the test itself, which therefore needs no image."""
        ports = [{"name": port_name, "port": port, "targetPort": node_port}]
        self.apply(
            {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": ports}},
            self.endpoint_slice(name, [{"name": port_name, "port": node_port}]),
        )

    def endpoint_slice(self, service, ports):
        metadata = {"name": service, "labels": {"kubernetes.io/service-name": service}}
        endpoints = {"addressType": "IPv4", "endpoints": [{"addresses": [NODE_IP]}], "ports": ports}
        return {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, **endpoints}

    def add_volume(self, claim):
        """A PersistentVolume for the claim of that name, in place of a provisioner."""
        path = self.dir / "volumes" / claim
        path.mkdir(parents=True)
        on_node = {"key": "kubernetes.io/hostname", "operator": "Exists"}
        spec = {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            # As for a cloud's disk, and unlike for hostPath, the kubelet applies fsGroup at every mount.
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            "claimRef": {"namespace": self.name, "name": claim},
        }
        metadata = {"name": f"{self.name}-{claim}"}
        self.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec})

    def diagnostics(self):
        """Pods, events and logs."""
        commands = [["get", "pods", "--output=wide"], ["events", "--types=Warning"]]
        commands += [["logs", "--prefix", "--tail=-1", pod] for pod in self.kubectl("get", "pods", "-oname").split()]
        output = []
        for command in commands:
            try:
                output.append(self.kubectl(*command))
            except CheckError as error:
                output.append(f"{error}\n")
        return "".join(output)

    def delete(self):
        """Frees the node for other tests."""
        self.kubectl("delete", "statefulsets,deployments", "--all")
        self.kubectl("delete", "pods", "--all", "--grace-period=1", "--wait=false")
