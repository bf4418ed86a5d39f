"""The connection pool of the load generator."""

import asyncio
import contextlib
import unittest

from load import Load


class PoolTest(unittest.IsolatedAsyncioTestCase):
    async def test_no_connection_stays_unused_after_a_burst(self):
        peers = []

        async def serve(reader, writer):
            with contextlib.closing(writer), contextlib.suppress(EOFError):
                while await reader.readuntil(b"\r\n\r\n"):
                    peers.append(writer.get_extra_info("peername"))
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

        async with await asyncio.start_server(serve, "127.0.0.1") as server:
            load = Load([server.sockets[0].getsockname()[1]], rate=0, guarded=False)
            await asyncio.gather(*map(load.one, range(4)))
            for count in range(4):
                await load.one(count)
            await load.stop()

        self.assertEqual(load.failed(), [])
        self.assertEqual(len(set(peers)), 4)
        self.assertCountEqual(peers[4:], peers[:4])
