"""The running parts of one setup: its nodes, agents, services and files."""

import itertools
import json
import shlex
import subprocess
import threading
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import servers
from credentials import KEY_ID, Token
from network import LOOPBACK
from testkit import free_port, spawn, wait_for
from testkit.client import request
from testkit.program import CheckError, Program

DOMAIN = "example.test"
CONFIG_FLAG = "--config.path=server.yaml"
PORTS = ("proxy", "upstream", "admin", "cluster.gossip", "cluster.peer")
# Setups start side by side, and `free_port` is not thread-safe.
PORT_LOCK = threading.Lock()


@dataclass(frozen=True)
class Process:
    """A node or an agent."""

    child: subprocess.Popen[bytes]
    log_path: Path

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")

    def has_exited(self) -> bool:
        return self.child.poll() is not None

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()


class Lab:
    """A scratch directory with everything that runs in it. All of that ends when `stack` closes."""

    def __init__(self, program: Program, stack: ExitStack):
        self.program = program
        self.stack = stack
        self.nodes: dict[str, Process] = {}
        self.ports: dict[str, dict[str, int]] = {}
        self.tokens: dict[Token, str] = {}
        self.ids = itertools.count()
        # The endpoints whose services have seen an attempt, by the ID of the attempt.
        self.arrivals: dict[str, set[str]] = {}
        # The steps that have built this setup, for the report of a failure.
        self.transcript: list[str] = []

    def path(self, name: str) -> Path:
        return self.program.scratch / name

    def write(self, name: str, content: Any) -> None:
        """Write text, or anything else as JSON, which is also YAML."""
        text = content if isinstance(content, str) else json.dumps(content)
        self.path(name).parent.mkdir(exist_ok=True)
        self.program.write(name, text)
        self.transcript.append(f"{name}: {text.strip()}")

    def run(self, *arguments: str) -> None:
        self.transcript.append(f"piko {shlex.join(arguments)}")
        self.program.output(*arguments)

    def create_key(self, name: str, algorithm: str = "ES256") -> None:
        """Create a signing key. A key pair also has the files `NAME.pub` and `NAME.jwks.json`."""
        self.run("token", "key", name, "--algorithm", algorithm)
        if (path := self.path(f"{name}.jwks.json")).exists():
            (key,) = json.loads(path.read_text())["keys"]
            path.write_text(json.dumps({"keys": [key | {"kid": KEY_ID}]}))

    def issue(self, token: Token) -> str:
        """Return the text of a token, which stays the same for the life of the setup."""
        if token not in self.tokens:
            self.tokens[token] = token.issue(self.program)
        return self.tokens[token]

    def publish(self, source: servers.Source) -> str:
        """Serve a document, and return its URL."""
        port = self.stack.enter_context(servers.serve(source))
        url = f"http://{LOOPBACK}:{port}/"
        self.transcript.append(f"{url}: {' '.join(str(source.document).split())}")
        return url

    def listener(self, endpoint: str, protocol: str = "http", **settings: Any) -> dict[str, Any]:
        """Start the service of `[TENANT/]NAME`, and return its entry for an agent's `listeners`."""

        def record(attempt_id: str) -> None:
            self.arrivals.setdefault(attempt_id, set()).add(endpoint)

        service = servers.http_service if protocol == "http" else servers.tcp_service
        port = self.stack.enter_context(servers.serve(service(record)))
        name = endpoint.rpartition("/")[2]
        return {"endpoint_id": name, "protocol": protocol, "addr": f"{LOOPBACK}:{port}", **settings}

    def spawn(self, *arguments: str, env: dict[str, str] | None = None) -> Process:
        log = self.path(f"{next(self.ids)}.log")
        options = {"cwd": self.program.scratch, "env": self.program.environment(env)}
        return Process(spawn(self.stack, log, self.program.binary, *arguments, **options), log)

    def launch_node(self, *flags: str, name: str = "a", proxy_host: str = LOOPBACK) -> bool:
        """Run a node on free ports. Return whether it is alive, or else has refused to start."""
        with PORT_LOCK:
            ports = self.ports[name] = {port: free_port() for port in PORTS}
        arguments = ["server", f"--cluster.node-id={name}", *flags]
        self.transcript.append(f"piko {shlex.join(arguments)}")
        for port, number in ports.items():
            arguments.append(f"--{port}.bind-addr={proxy_host if port == 'proxy' else LOOPBACK}:{number}")
        node = self.nodes[name] = self.spawn(*arguments, env={"PIKO_ADMIN_OPEN_PROBES": "true"})
        wait_for(f"the node {name}", lambda: node.has_exited() or self.passes("/health", name), error=CheckError)
        return not node.has_exited()

    def start_node(self, *flags: str, name: str = "a", proxy_host: str = LOOPBACK) -> None:
        """Run a node with `server.yaml`, and wait until it is ready."""
        if not self.launch_node(CONFIG_FLAG, *flags, name=name, proxy_host=proxy_host):
            raise CheckError(f"the node {name} did not start:\n{self.nodes[name].log()}")
        wait_for(f"the node {name} to be ready", lambda: self.passes("/ready", name), error=CheckError)

    def address(self, port: str, node: str = "a") -> str:
        return f"{LOOPBACK}:{self.ports[node][port]}"

    def passes(self, probe: str, node: str = "a") -> bool:
        return request(self.address("admin", node), "GET", probe).status == 200

    def launch_agent(self, listeners: list[dict[str, Any]], token: Token | None, tenant: str) -> tuple[Process, bool]:
        """Connect an agent to the node `a`. Also return whether it listens, or else has been refused."""
        connect = {"url": f"http://{self.address('upstream')}", "tenant_id": tenant}
        env = {"PIKO_CONNECT_TOKEN": self.issue(token)} if token else {}
        config = self.program.write(f"{next(self.ids)}.yaml", json.dumps({"connect": connect, "listeners": listeners}))
        agent = self.spawn("agent", "start", "--config.path", config, "--log.format=json", env=env)

        def is_listening() -> bool:
            return agent.log().count('"endpoint published"') >= len(listeners)

        wait_for("an agent", lambda: agent.has_exited() or is_listening(), error=CheckError)
        return agent, is_listening()

    def start_agent(self, listeners: list[dict[str, Any]], token: Token | None = None, tenant: str = "") -> Process:
        self.transcript.append(f"an agent of {tenant or 'the default tenant'}, token {token}: {json.dumps(listeners)}")
        agent, is_listening = self.launch_agent(listeners, token, tenant)
        if not is_listening:
            raise CheckError(f"an agent was refused:\n{agent.log()}")
        return agent
