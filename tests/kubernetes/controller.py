"""A node, two agents that discover its listeners, and the objects that they publish."""

import shutil

import backend
import guide
from installation import AGENTS, SMALL, merge
from testkit.client import request
from testkit.daemons import check, wait_for
from testkit.program import ROOT

GUIDE = ROOT / "docs/guides/kubernetes-services.md"
TRAEFIK_IMAGE = "docker.io/library/traefik:test"


def metadata(name, annotations):
    return {"name": name, "annotations": {f"piko/{key}": value for key, value in annotations.items()}}


def ingress(name, host, paths, class_name, default=None, **annotations):
    """`paths` maps a path, with `=` if it is exact, to a Service."""

    def to(service):
        return {"service": {"name": service, "port": {"number": 80} if service == "web" else {"name": "http"}}}

    rules = [
        {"path": path.lstrip("="), "pathType": "Exact" if path[0] == "=" else "Prefix", "backend": to(service)}
        for path, service in paths.items()
    ]
    spec = {"ingressClassName": class_name, "rules": [{"host": host, "http": {"paths": rules}}]}
    spec |= {"defaultBackend": to(default)} if default else {}
    kind = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress"}
    return kind | {"metadata": metadata(name, annotations), "spec": spec}


def load_balancer(name, class_name, ports, **annotations):
    ports = [{"name": protocol.lower(), "port": port, "protocol": protocol} for port, protocol in ports]
    spec = {"type": "LoadBalancer", "loadBalancerClass": class_name, "allocateLoadBalancerNodePorts": False}
    spec["ports"] = ports
    return {"apiVersion": "v1", "kind": "Service", "metadata": metadata(name, annotations), "spec": spec}


class Controller:
    def __init__(self, piko, class_name=None):
        """Starts the node."""
        self.piko, self.class_name = piko, class_name or piko.name
        proxy = {"domains": ["tunnel.example.com"], "ports": {"range": "15000-15099"}, "endpoint_grace": "0s"}
        server = {"replicas": 1, "config": {"proxy": proxy}, "env": guide.values("tokenSecret")["server"]["env"]}
        piko.install({"server": server | SMALL})
        self.ip = piko.wait_until_ready()[0]["status"]["podIP"]

    def start(self, *namespaces):
        """Starts agents for these namespaces, or for all."""
        endpoints = ",".join(f"*.{namespace.name}" for namespace in namespaces or [self.piko])
        grants = [f"--endpoints=app,{endpoints}", "--hosts=*.example.org", "--ports=auto,15000-15099"]
        token = self.piko.token("agents.key", *grants)
        self.piko.kubectl("create", "secret", "generic", "piko-agent-token", f"--from-literal=token={token}")
        names = [namespace.name for namespace in namespaces]
        self.install({"agent": {"discovery": {"class": self.class_name, "namespaces": names, "address": "192.0.2.7"}}})
        return self

    def install(self, overrides):
        local = {"image": {"repository": "piko"}, "agent": {"url": "http://piko-public:8001"}}
        self.piko.write("agent-values.yaml", merge(guide.values("discovery:", GUIDE), local, overrides))
        self.piko.shell(guide.commands("helm install", GUIDE))

    def start_traefik(self):
        piko, rootfs = self.piko, self.piko.dir / "traefik"
        rootfs.mkdir()
        # Traefik needs the dynamic loader, which ldd does not list for it.
        piko.run(ROOT / "tools/rootfs", "--agent", "/bin/true", rootfs)
        shutil.copy(shutil.which("traefik"), rootfs / "bin")
        dockerfile = piko.write("Dockerfile.traefik", 'FROM scratch\nUSER 65534\nENTRYPOINT ["/bin/traefik"]\n')
        piko.cluster.import_image(rootfs, TRAEFIK_IMAGE, dockerfile)
        account = f"--serviceaccount={piko.name}:default"
        piko.kubectl("create", "clusterrolebinding", "traefik", "--clusterrole=cluster-admin", account)
        provider = "--providers.kubernetesingress"
        container = {
            "name": "traefik",
            "image": TRAEFIK_IMAGE,
            "args": [
                "--global.checknewversion=false",
                "--entrypoints.web.address=:8000",
                f"{provider}.namespaces={piko.name}",
                f"{provider}.ingressendpoint.publishedservice={piko.name}/traefik",
            ],
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        }
        security = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
        named = {"name": "traefik", "labels": {"app.kubernetes.io/name": "traefik"}}
        controller = {"controller": "traefik.io/ingress-controller"}
        pod = {"containers": [container], "securityContext": security}
        piko.apply(
            {"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": named, "spec": controller},
            {"apiVersion": "v1", "kind": "Pod", "metadata": named, "spec": pod},
        )

    def ingress(self, name, host, paths, **options):
        return ingress(name, host, paths, self.class_name, **options)

    def add_backends(self, namespace, *names):
        """Services that respond with their name."""
        for name in names:
            namespace.add_service(name, 80, backend.start_named(name), "http")

    def get(self, host, path="/", headers=None):
        return request(f"{self.ip}:8000", "GET", path, {"host": host} | (headers or {}))

    def check(self, expected, headers=None):
        """`expected` maps HOST/PATH to a backend's name, a status, None for an unknown host, or a tuple of those."""
        for url, wanted in expected.items():
            host, slash, path = url.partition("/")
            response = self.get(host, slash + path, headers)
            is_absent = response.headers["x-piko-error"] in ("no_upstream", "endpoint_unknown", "missing_endpoint")
            found = response.body.decode() if response.status == 200 else None if is_absent else response.status
            allowed = wanted if isinstance(wanted, tuple) else (wanted,)
            check(found in allowed, f"{url}: expected {wanted}, got {response.status} {response.body}")
        return True

    def expect(self, expected, headers=None):
        """Waits until the requests succeed several times in a row, and so through both agents."""
        wait_for("the routes", lambda: all(self.check(expected, headers) for _ in range(4)))

    def status(self, namespace, resource):
        api = "apis/networking.k8s.io/v1" if resource.startswith("ingresses") else "api/v1"
        return namespace.get(resource, api)["status"]["loadBalancer"].get("ingress")

    def wait_for_status(self, namespace, resource, wanted):
        def has_status():
            found = self.status(namespace, resource)
            return check(found == wanted, f"it is {found}") or True

        wait_for(f"the status of {resource}", has_status)

    def wait_for_event(self, namespace, name, text, reason="NotPublished"):
        def has_event():
            events = namespace.get(f"events?fieldSelector=involvedObject.name={name},reason={reason}")["items"]
            messages = [event["message"] for event in events]
            return check(any(text in message for message in messages), f"it has {messages}") or True

        wait_for(f"an event of {name} with {text!r}", has_event)

    def restart_agents(self):
        self.piko.kubectl("delete", "pods", f"--selector={AGENTS}")
        self.piko.kubectl("rollout", "status", "deployment/tunnel-piko-agent")

    def agent_addresses(self):
        return [f"{pod['status'].get('podIP')}:5000" for pod in self.piko.pods(AGENTS).values()]

    def wait_for_metric(self, agents, line):
        for agent in agents:
            wait_for(line, lambda agent=agent: line.encode() in request(agent, "GET", "/metrics").body.splitlines())

    def active_claims(self):
        return request(f"{self.ip}:8002", "GET", "/status/claims").body.count(b'"active"')
