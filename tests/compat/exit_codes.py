"""Exit codes, each provoked by a real command."""

import json

from deployment import Deployment, admin_token
from snapshot import HERE


def collect(deployment: Deployment) -> set[str]:
    """Return the exit code of each situation."""
    piko = deployment.piko
    node = f"--server.url=http://{deployment.node.admin}"
    token = {"PIKO_STATUS_TOKEN": admin_token()}
    closed = f"http://{deployment.closed_addr}"
    invalid = piko.write("invalid.yaml", "no_such_key: 1")
    plugin = str(HERE / "releases/3a9d4b3/plugins/maintenance.wasm")
    case = {"request": "GET /", "expect": {"status": 200}}
    failing = piko.write("failing.yaml", json.dumps({"plugin": plugin, "config": "closed", "cases": [case]}))

    results = {
        "version": piko.run("--version"),
        "unknown command": piko.run("no-such-command"),
        "unknown flag": piko.run("server", "--no-such-flag"),
        "config check, invalid file": piko.run("config", "check", invalid),
        "server, invalid file": piko.run("server", f"--config.path={invalid}"),
        "agent, invalid file": piko.run("agent", "start", f"--config.path={invalid}"),
        "agent, no listeners": piko.run("agent", "start", f"--connect.url={closed}"),
        "agent, node unreachable": piko.run(
            "agent", "tcp", "web", deployment.closed_addr, f"--connect.url={closed}", "--connect.timeout=100ms"
        ),
        "forward, invalid file": piko.run("forward", "start", f"--config.path={invalid}"),
        "status, token in PIKO_STATUS_TOKEN": piko.run("status", "endpoints", node, env=token),
        "status, no token": piko.run("status", "endpoints", node),
        "status, node unreachable": piko.run("status", "endpoints", f"--server.url={closed}"),
        "explain, endpoint served": piko.run("explain", "web", node, env=token),
        "explain, endpoint unknown": piko.run("explain", "unknown", node, env=token),
        "plugin test, failing case": piko.run("plugin", "test", failing),
        "plugin test, invalid file": piko.run("plugin", "test", invalid),
        "token new, key in PIKO_TOKEN_KEY": piko.run(
            "token", "new", "--endpoints=web", env={"PIKO_TOKEN_KEY": "0123456789abcdef" * 2}
        ),
    }
    return {f"{situation}: {result.returncode}" for situation, result in results.items()}
