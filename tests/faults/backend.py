"""The token introspection backend of the plugin, and the TCP and UDP echo services behind the public ports."""

import asyncio
import json
import sys
from urllib.parse import parse_qs

import lab
from guards import BACKEND, ECHO


async def start():
    """Runs this file in its own process, and returns that once it listens."""
    process = lab.start("backend", sys.executable, __file__)

    async def listens():
        _, writer = await asyncio.open_connection("127.0.0.1", BACKEND)
        writer.close()
        return True

    await lab.until("the backend listens", listens)
    return process


async def introspect(reader, writer):
    """Reports every token but `revoked` as active, with itself as the subject (RFC 7662)."""
    try:
        while True:
            _, fields = await lab.read_head(reader)
            form = parse_qs((await reader.readexactly(int(fields["content-length"]))).decode())
            token = form["token"][0]
            body = json.dumps({"active": token != "revoked", "sub": token})
            writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
    except (asyncio.IncompleteReadError, ConnectionError):
        writer.close()


async def echo(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    except ConnectionError:
        pass
    writer.close()


class DatagramEcho(asyncio.DatagramProtocol):
    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, data, address):
        self.transport.sendto(data, address)


async def main():
    await asyncio.get_running_loop().create_datagram_endpoint(DatagramEcho, ("127.0.0.1", ECHO))
    # The nodes of hosts.py connect through a bridge, which is also inside this network namespace.
    async with (
        await asyncio.start_server(echo, "127.0.0.1", ECHO),
        await asyncio.start_server(introspect, "0.0.0.0", BACKEND, backlog=4096) as server,
    ):
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
