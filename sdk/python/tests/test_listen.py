"""`listen`."""

import asyncio
import os
import socket
import struct

import piko
import pytest
from support import connect_to_public_port, with_asyncio


async def connect(listener):
    return await asyncio.open_connection(sock=connect_to_public_port(listener))


@with_asyncio
async def test_client_address_and_half_close():
    data = os.urandom(4 << 20)
    async with await piko.listen("echo", tcp=True, remote_port=0) as listener:
        from_server, to_server = await connect(listener)
        to_server.write(data)
        to_server.write_eof()
        reader, writer = await listener.accept()
        assert writer.get_extra_info("peername") == to_server.get_extra_info("sockname")
        writer.write(await reader.read())
        writer.close()
        assert await from_server.read() == data
        to_server.close()


@with_asyncio
async def test_server_half_closes_first():
    async with await piko.listen("greeting", tcp=True, remote_port=0) as listener:
        from_server, to_server = await connect(listener)
        reader, writer = await listener.accept()
        writer.write(b"hello")
        writer.write_eof()
        assert await from_server.read() == b"hello"
        to_server.write(b"goodbye")
        to_server.close()
        assert await reader.read() == b"goodbye"
        writer.close()


@with_asyncio
async def test_reset_is_not_mistaken_for_eof():
    async with await piko.listen("reset", tcp=True, remote_port=0) as listener:
        _, to_server = await connect(listener)
        reader, writer = await listener.accept()
        to_server.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        to_server.close()
        with pytest.raises(ConnectionResetError):
            await reader.read()
        writer.close()


@with_asyncio
async def test_more_connections_than_the_queue_holds():
    async with await piko.listen("many", tcp=True, remote_port=0) as listener:
        clients = [await connect(listener) for _ in range(50)]
        for _ in clients:
            _, writer = await listener.accept()
            writer.write(b"%d" % writer.get_extra_info("peername")[1])
            writer.close()
        for reader, writer in clients:
            assert int(await reader.read()) == writer.get_extra_info("sockname")[1]
            writer.close()


@with_asyncio
async def test_http_listener_carries_requests(node):
    async with await piko.listen("plain") as listener:
        response = asyncio.create_task(asyncio.to_thread(node.fetch, "plain", "/path"))
        reader, writer = await listener.accept()
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"GET /path HTTP/1.1\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\n\r\nhello")
        writer.close()
        assert await response == b"hello"


@with_asyncio
async def test_close_ends_iteration_and_accept():
    listener = await piko.listen("closing", tcp=True)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(listener.accept(), 0.01)
    iterating = asyncio.ensure_future(anext(listener, "ended"))
    await listener.aclose()
    assert await iterating == "ended"
    with pytest.raises(piko.PikoError) as error:
        await listener.accept()
    assert error.value.code == "closed"


@with_asyncio
async def test_exception_resets_open_connections():
    with pytest.raises(ZeroDivisionError):
        async with await piko.listen("failing", tcp=True, remote_port=0) as listener:
            from_server, to_server = await connect(listener)
            reader, writer = await listener.accept()
            raise ZeroDivisionError
    with pytest.raises(ConnectionResetError):
        await reader.read()
    with pytest.raises(ConnectionResetError):
        await from_server.read()
    writer.close()
    to_server.close()
