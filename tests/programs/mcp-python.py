"""MCP (the official Python client and server): tools, sessions, streamed progress; with policies, the OAuth flow of
[the guide](guides/mcp.md)"""

import asyncio
import re
import threading
import uuid
from pathlib import Path

import requests
import yaml
from common import INIT_WITH_POLICIES, STEP_SECONDS, python, step, until
from mcp import Client
from mcp.client.oauth import BrowserAuth
from support.difference import Difference

KIND = "http"
NEEDS = []
PIP = ["mcp~=2.4", "pyyaml", "requests"]
LISTENER = {"host_header": "service"}
DIRECT_HOST = "localhost"
INIT = True
TRUNCATED = Difference(
    "Caddy truncates some streamed responses without `enable_full_duplex`; also without Piko",
    r"FAILED RemoteProtocolError: peer closed connection without sending complete message body \(.*\)",
    "FAILED ConnectionClosedError: SSE stream ended without a response",
)
REASONS = {
    (name, "Caddy"): TRUNCATED
    for name in ("list_and_call_tools", "progress", "progress_in_a_session", "identity")
}

HERE = Path(__file__).resolve().parent
GUIDE = HERE.parents[1] / "docs/guides/mcp.md"
ISSUER = "https://login.piko.test:9400/"


def start(work, port):
    yield [python(), HERE / "support/mcp_server.py", port]
    yield [python(), HERE / "support/oauth_server.py", ISSUER, work.parent / "node.pem", work.parent / "node.key"]


def proxy_config(way):
    until("the authorization server is ready", lambda: requests.get(f"{ISSUER}jwks.json", timeout=5).ok)
    text = re.search(r"```yaml\n(.*?)```", GUIDE.read_text(), re.S)[1]
    text = text.replace("https://login.example.org/", ISSUER).replace("tools.example.com", way.host)
    return yaml.safe_load(text.replace(" tools:", f" {__name__}:"))["proxy"]


async def open_url(url):
    """Follow the redirects in place of a browser."""
    threading.Thread(target=lambda: requests.get(url, timeout=STEP_SECONDS), daemon=True).start()


def with_client(way, action, mode="auto"):
    async def run():
        async with Client(way.url("/mcp"), mode=mode, auth=BrowserAuth("test", open_url=open_url)) as client:
            return await action(client)

    return asyncio.run(run())


async def call(client, tool, on_progress=None, **arguments):
    result = await client.call_tool(tool, arguments, progress_callback=on_progress)
    assert not result.is_error, result
    return result.content[0].text


async def stream_progress(client):
    """The tool finishes only after the client has seen its progress, so a buffered response never ends."""
    key, progressed = str(uuid.uuid4()), asyncio.Event()

    async def on_progress(*_):
        progressed.set()

    waiting = asyncio.create_task(call(client, "wait", on_progress, key=key))
    waiting.add_done_callback(lambda _: progressed.set())
    await progressed.wait()
    assert not waiting.done(), f"{waiting.result()} without progress"
    await call(client, "release", key=key)
    return client.protocol_version, await waiting


@step
def list_and_call_tools(way):
    async def action(client):
        text = "ü " * 20_000
        assert await call(client, "echo", text=text) == text
        return [tool.name for tool in (await client.list_tools()).tools]

    return with_client(way, action)


@step
def progress(way):
    return with_client(way, stream_progress)


@step
def progress_in_a_session(way):
    return with_client(way, stream_progress, mode="legacy")


@step
def identity(way):
    async def action(client):
        return [await call(client, "header", name=name) for name in ("x-piko-auth-user", "authorization")]

    headers = with_client(way, action)
    assert headers == ["anna" if way.name == INIT_WITH_POLICIES else "", ""], headers
