"""The example `mcp-sessions` through two nodes at default limits, with the official MCP client and server.

Usage: tests/python tests/plugins/mcp_sessions.py

It needs the PyPI package `mcp`, and `rustup target add wasm32-wasip2`.
"""

import asyncio
import contextlib
import json
import shutil
import subprocess
import sys

import httpx2
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from mcp.server.mcpserver import Context, MCPServer
from plugins.node_pair import ROOT, scratch, start_nodes
from testkit import free_port, spawn, wait_for
from testkit.client import request
from testkit.program import TIMEOUT

SESSIONS = 50
HOST = {"host": "tools.example.com"}
HEADERS = {"content-type": "application/json", "accept": "application/json, text/event-stream"}
INITIALIZE = {
    "method": "initialize",
    "params": {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}},
}


def serve(name, port):
    """Runs a server, which knows only the sessions that it has started."""
    server = MCPServer(name)

    @server.tool()
    def whoami(context: Context) -> str:
        return f"{name} {context.headers['mcp-session-id']}"

    server.run("streamable-http", port=int(port))


def build():
    command = ["cargo", "build", "--quiet", "--locked", "--release", "--target=wasm32-wasip2", "-p", "examples"]
    subprocess.run([*command, "--features=mcp-sessions"], cwd=ROOT / "plugins", check=True)
    shutil.copy(ROOT / "target/plugins/wasm32-wasip2/release/examples.wasm", "plugin.wasm")


def start_server(stack, node, name):
    """Returns the agent of a new server."""
    port = free_port()
    spawn(stack, "servers.log", sys.executable, __file__, name, port)
    wait_for(f"the server {name}", lambda: request(f"127.0.0.1:{port}", "GET", "/"))
    return node.agent("http", "tools", f"127.0.0.1:{port}", "--host-header=service")


def post(node, message, session=None):
    headers = HEADERS | HOST | ({"mcp-session-id": session} if session else {})
    return request(node.proxy, "POST", "/mcp", headers, json.dumps({"jsonrpc": "2.0", "id": 1, **message}).encode())


def session_at(node, name):
    """Starts sessions until the server of this name gets one, and returns its ID."""

    def start():
        response = post(node, INITIALIZE)
        return f'"name":"{name}"' in response.body.decode() and response.headers["mcp-session-id"]

    return wait_for(f"a session at {name}", start)


async def whoami(client):
    result = await client.call_tool("whoami", {})
    assert not result.is_error, result
    return result.content[0].text


async def check_sessions_stay(stack, nodes):
    async with contextlib.AsyncExitStack() as sessions:
        # Each session holds a connection for its event stream.
        limits = httpx2.Limits(max_connections=None)
        http = await sessions.enter_async_context(httpx2.AsyncClient(headers=HOST, limits=limits, timeout=TIMEOUT))
        clients = []
        for number in range(SESSIONS):
            transport = streamable_http_client(f"http://{nodes[number % 2].proxy}/mcp", http_client=http)
            # The newer protocol has no sessions.
            clients.append(await sessions.enter_async_context(Client(transport, mode="legacy")))
        before = [await whoami(client) for client in clients]
        assert len(set(before)) == SESSIONS
        assert len({text.split()[0] for text in before}) > 1, before

        def join():
            start_server(stack, nodes[1], "d")
            for node in nodes:
                session_at(node, "d")

        joining = asyncio.create_task(asyncio.to_thread(join))
        while not joining.done():
            assert await asyncio.gather(*map(whoami, clients)) == before
        await joining
        assert await asyncio.gather(*map(whoami, clients)) == before


def check_session_ends_with_its_agent(nodes, agent):
    ended = session_at(nodes[0], "a")
    kept = session_at(nodes[0], "b")
    assert [post(node, {"method": "ping"}, ended).status for node in nodes] == [200, 200]
    agent.terminate()
    agent.wait()
    for node in nodes:
        wait_for("a 404", lambda node=node: post(node, {"method": "ping"}, ended).status == 404)
        # The error is the node's, so no other server has got the request.
        assert post(node, {"method": "ping"}, ended).json()["code"] == "no_upstream"
        assert post(node, {"method": "ping"}, kept).status == 200
        assert post(node, {"method": "ping"}, "no-agent").status == 404


def main():
    with scratch() as stack:
        build()
        nodes = start_nodes(stack, {"plugins": [{"name": "sessions", "path": "plugin.wasm", "endpoints": ["tools"]}]})
        agents = {name: start_server(stack, nodes[at], name) for name, at in (("a", 0), ("b", 1), ("c", 1))}
        for name in agents:
            session_at(nodes[0], name)
        asyncio.run(check_sessions_stay(stack, nodes))
        print(f"ok {SESSIONS} sessions stay while a fourth agent joins")
        check_session_ends_with_its_agent(nodes, agents["a"])
        print("ok a session whose agent has left gets 404")


if len(sys.argv) > 1:
    serve(*sys.argv[1:])
else:
    main()
