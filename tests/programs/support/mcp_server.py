"""An MCP server without authentication, with the SDK's default check of `Host`: mcp_server.py PORT"""

import asyncio
import sys
from collections import defaultdict

from mcp.server.mcpserver import Context, MCPServer

server = MCPServer("tools")
released = defaultdict(asyncio.Event)


@server.tool()
def echo(text: str) -> str:
    return text


@server.tool()
def header(name: str, context: Context) -> str:
    return context.headers.get(name, "")


@server.tool()
async def wait(key: str, context: Context) -> str:
    await context.report_progress(1, 2)
    await released[key].wait()
    return "done"


@server.tool()
async def release(key: str) -> str:
    released[key].set()
    return "released"


server.run("streamable-http", port=int(sys.argv[1]))
