"""A `piko server` on free loopback ports, and the agents that connect to it."""

import json
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from .client import request
from .polling import wait_for
from .ports import free_port
from .processes import spawn

# A debug build takes minutes to compile a large plugin.
START_TIMEOUT = 600


class Node:
    """A node whose processes append to `log` and end when `stack` closes. `options` go to `subprocess.Popen`."""

    def __init__(self, stack: ExitStack, binary: Path | str, log: Path | str = "piko.log", **options: Any) -> None:
        self.stack = stack
        self.binary = binary
        self.log = Path(log).absolute()
        self.options = options
        self.proxy_port = free_port()
        self.upstream_port = free_port()
        self.admin_port = free_port()
        self.gossip_port = free_port()
        self.config_path = self.log.with_name(f"node-{self.admin_port}.yaml")

    @property
    def proxy(self) -> str:
        return f"127.0.0.1:{self.proxy_port}"

    @property
    def upstream(self) -> str:
        return f"127.0.0.1:{self.upstream_port}"

    @property
    def admin(self) -> str:
        return f"127.0.0.1:{self.admin_port}"

    @property
    def gossip(self) -> str:
        return f"127.0.0.1:{self.gossip_port}"

    def start(self, config: Mapping[str, Any], *flags: str) -> None:
        """Start the node, and wait until it is ready. Relative paths in `config` start at the log's directory."""
        config = dict(config)
        for section, addr in (("proxy", self.proxy), ("upstream", self.upstream), ("admin", self.admin)):
            config[section] = config.get(section, {}) | {"bind_addr": addr}
        cluster_ports = {"gossip": {"bind_addr": self.gossip}, "peer": {"bind_addr": "127.0.0.1:0"}}
        config["cluster"] = config.get("cluster", {}) | cluster_ports
        self.config_path.write_text(json.dumps(config))
        self.process = self.spawn("server", f"--config.path={self.config_path}", *flags)
        wait_for("the node", self._is_ready, timeout=START_TIMEOUT)

    def spawn(self, *args: object) -> subprocess.Popen[bytes]:
        """Run a `piko` command in the background."""
        return spawn(self.stack, self.log, self.binary, *args, **self.options)

    def agent(self, *args: object) -> subprocess.Popen[bytes]:
        """Run `piko agent` with these arguments, connected to this node."""
        return self.spawn("agent", *args, f"--connect.url=http://{self.upstream}")

    def _is_ready(self) -> bool:
        if self.process.poll() is not None:
            raise AssertionError(f"the node exited with {self.process.returncode}:\n{self.log.read_text()[-4000:]}")
        return request(self.admin, "GET", "/ready").status == 200
