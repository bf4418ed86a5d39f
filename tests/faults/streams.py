"""A gRPC stream, an upload and a download, as sessions like those of outage_cases.py, and their HTTP service."""

import asyncio
import collections
import hashlib
import json
import os
import socket
from pathlib import Path

import guards
import lab
from outage_cases import Program

GRPC_PORT, HTTP_PORT = lab.BASE + 112, lab.BASE + 113
LISTENERS = [
    {"endpoint_id": "e-grpc", "addr": f"h2c://127.0.0.1:{GRPC_PORT}"},
    {"endpoint_id": "e-http", "addr": HTTP_PORT},
]
#: Debian's interpreter, for which tools/setup installs grpcio.
GRPC_ECHO = "/usr/bin/python3", Path(__file__).with_name("grpc_echo.py")
#: Seconds between the messages of a session, and the bytes of each in a transfer.
INTERVAL, BLOCK = 0.2, 16_000
OK, CHUNKED = b"HTTP/1.1 200 OK\r\n", b"Transfer-Encoding: chunked\r\n\r\n"


class Service:
    """Listens on the remote host, but runs in this process, so that a case sees both ends of a request."""

    def __init__(self):
        #: The connections of transfers, and how often each POST has begun to arrive.
        self.transfers, self.arrivals = asyncio.Queue(), collections.Counter()

    async def start(self, cleanup, link):
        with link.remote():
            listener = socket.create_server(("127.0.0.1", HTTP_PORT))
        cleanup.callback((await asyncio.start_server(self.serve, sock=listener)).close)

    async def serve(self, reader, writer):
        """Responds to a POST with the SHA-256 of its body."""
        try:
            while True:
                (_, path, _), fields = await lab.read_head(reader)
                if path == "/transfer":
                    return self.transfers.put_nowait((reader, writer))
                self.arrivals[path] += 1
                body = await reader.readexactly(int(fields["content-length"]))
                writer.write(OK + b"Content-Length: 32\r\n\r\n" + hashlib.sha256(body).digest())
        except (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
            writer.close()


class Grpc(Program):
    name = "gRPC"

    async def open(self, cleanup, port):
        metadata = json.dumps(guards.credentials() | {"x-piko-endpoint": "e-grpc"})
        await self.start(cleanup, *GRPC_ECHO, str(port), metadata)
        await self.send()

    async def send(self):
        self.sent += 1
        await self.expect(self.sent, str(self.sent))

    async def finish(self):
        self.process.stdin.close()
        assert await self.process.wait() == 0, "the stream did not end with OK"


class Transfer:
    """A body that is written at a fixed rate, also during a fault, until `finish`."""

    def __init__(self, service, upload):
        self.service, self.upload, self.name = service, upload, "upload" if upload else "download"
        self.written, self.received = hashlib.sha256(), hashlib.sha256()

    async def open(self, cleanup, port):
        self.response, client = await asyncio.open_connection("127.0.0.1", port)
        cleanup.callback(client.close)
        head = f" /transfer HTTP/1.1\r\nHost: x\r\nx-piko-endpoint: e-http\r\n{guards.header_lines()}".encode()
        client.write(b"POST" + head + CHUNKED if self.upload else b"GET" + head + b"\r\n")
        request, self.server = await self.service.transfers.get()
        cleanup.callback(self.server.close)
        self.reader, self.writer = (request, client) if self.upload else (self.response, self.server)
        if not self.upload:
            await self.respond(CHUNKED)
        self.writing = asyncio.create_task(self.write())
        cleanup.callback(self.writing.cancel)

    async def respond(self, framing):
        self.server.write(OK + b"Connection: close\r\n" + framing)
        (_, status, *_), fields = await lab.read_head(self.response)
        guards.check_response(int(status), fields)
        assert status == "200", f"status {status}"

    async def write(self):
        while not self.writer.is_closing():
            self.written.update(block := os.urandom(BLOCK))
            self.writer.write(b"%x\r\n%b\r\n" % (BLOCK, block))
            await asyncio.sleep(INTERVAL)

    async def receive(self):
        size = int(await self.reader.readuntil(b"\r\n"), 16)
        if not size and not self.writing.cancelling():
            guards.violations[f"a truncated {self.name} looked complete"] += 1
        self.received.update((await self.reader.readexactly(size + 2))[:-2])
        return size

    async def finish(self):
        self.writing.cancel()
        self.writer.write(b"0\r\n\r\n")
        while await self.receive():
            pass
        assert self.received.digest() == self.written.digest(), "wrong checksum"
        if self.upload:
            await self.respond(b"Content-Length: 0\r\n\r\n")
