"""`start_server`, with FastAPI and Flask."""

import asyncio
import contextlib
import json
import os
import queue
import threading
import time
from asyncio import to_thread

import fastapi
import flask
import piko
import pytest
import websockets
from fastapi.responses import StreamingResponse
from support import TIMEOUT, eventually, with_asyncio

# The tests' client acts as a load balancer, which the node trusts by default.
FORWARDED = {"x-forwarded-for": "203.0.113.7", "x-forwarded-proto": "https"}
TRUSTED = {"trusted_proxies": ["127.0.0.1"]}
CHUNKED_POST = b"POST /upload HTTP/1.1\r\nhost: %b.example.com\r\ntransfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n"


def create_fastapi():
    @contextlib.asynccontextmanager
    async def lifespan(app):
        app.state.log.put("startup")
        yield {"greeting": "hello"}
        app.state.log.put("shutdown")

    app = fastapi.FastAPI(lifespan=lifespan)
    app.state.log, app.state.proceed = queue.Queue(), asyncio.Event()

    @app.get("/")
    def index(request: fastapi.Request):
        return [request.state.greeting, request.client.host, str(request.url)]

    @app.post("/echo")
    async def echo(request: fastapi.Request):
        return fastapi.Response(await request.body())

    @app.post("/upload")
    async def upload(request: fastapi.Request):
        async for chunk in request.stream():
            app.state.log.put(chunk)

    @app.get("/stream")
    def stream():
        async def lines():
            yield "first\n"
            await app.state.proceed.wait()
            yield "second\n"

        return StreamingResponse(lines())

    @app.websocket("/ws")
    async def websocket(socket: fastapi.WebSocket):
        await socket.accept()
        await socket.send_json([socket.client.host, socket.url.scheme])
        async for message in socket.iter_bytes():
            await socket.send_bytes(message)

    return app


def create_flask():
    app = flask.Flask(__name__)
    app.log, app.proceed = queue.Queue(), threading.Event()

    @app.get("/")
    def index():
        return [flask.request.remote_addr, flask.request.url, flask.request.headers.get("x-user")]

    @app.post("/echo")
    def echo():
        return flask.request.get_data()

    @app.post("/upload")
    def upload():
        try:
            app.log.put(flask.request.stream.read(5))
            app.log.put(flask.request.stream.read())
        except ConnectionError:
            app.log.put("disconnected")
        return ""

    @app.get("/stream")
    def stream():
        yield "first\n"
        app.proceed.wait(TIMEOUT)
        yield "second\n"

    @app.get("/endless")
    def endless():
        try:
            while True:
                yield "more\n"
        finally:
            app.log.put("stopped")

    return app


async def next_entry(log):
    return await to_thread(log.get, timeout=TIMEOUT)


async def fetch_json(node, *args, **kwargs):
    return json.loads(await to_thread(node.fetch, *args, **kwargs))


@with_asyncio
async def test_fastapi_lifespan_address_and_scheme(node):
    app = create_fastapi()
    async with await piko.start_server(app, "fastapi", **TRUSTED) as server:
        assert server.url == "https://fastapi.example.com"
        assert app.state.log.get_nowait() == "startup"
        assert await fetch_json(node, "fastapi") == ["hello", "127.0.0.1", "http://fastapi.example.com/"]
        forwarded = await fetch_json(node, "fastapi", headers=FORWARDED)
        assert forwarded == ["hello", "203.0.113.7", "https://fastapi.example.com/"]
    assert app.state.log.get_nowait() == "shutdown"


@pytest.mark.parametrize("create", [create_fastapi, create_flask])
@with_asyncio
async def test_large_concurrent_bodies(node, create):
    bodies = [os.urandom(2 << 20) for _ in range(4)]
    async with await piko.start_server(create(), "bodies"):
        # An iterator is sent in chunked encoding.
        requests = [to_thread(node.fetch, "bodies", "/echo", body) for body in [iter([bodies[0]]), *bodies[1:]]]
        assert await asyncio.gather(*requests) == bodies


@with_asyncio
async def test_fastapi_streams_the_request(node):
    app = create_fastapi()
    async with await piko.start_server(app, "upload"):
        assert app.state.log.get_nowait() == "startup"
        with node.connect() as client:
            client.sendall(CHUNKED_POST % b"upload")
            assert await next_entry(app.state.log) == b"first"
            client.sendall(b"6\r\nsecond\r\n0\r\n\r\n")
            assert await next_entry(app.state.log) == b"second"
            assert await to_thread(client.recv, 12) == b"HTTP/1.1 200"


@pytest.mark.parametrize("create", [create_fastapi, create_flask])
@with_asyncio
async def test_streamed_response_finishes_during_close(node, create):
    app = create()
    server = await piko.start_server(app, "stream")
    with contextlib.ExitStack() as stack:
        response = await to_thread(stack.enter_context, node.open("stream", "/stream"))
        assert await to_thread(response.readline) == b"first\n"
        closing = asyncio.create_task(server.aclose())
        await to_thread(eventually, lambda: not node.has_endpoint("stream"))
        assert not closing.done()
        getattr(app, "state", app).proceed.set()
        assert await to_thread(response.read) == b"second\n"
    await closing


@with_asyncio
async def test_grace_period_ends_a_stuck_response(node):
    app = create_fastapi()
    with contextlib.ExitStack() as stack:
        async with await piko.start_server(app, "stuck", grace_period=0.2):
            await to_thread(stack.enter_context, node.open("stuck", "/stream"))
    assert list(app.state.log.queue) == ["startup", "shutdown"]


@with_asyncio
async def test_fastapi_websocket(node):
    message = os.urandom(1 << 20)
    server = await piko.start_server(create_fastapi(), "chat", **TRUSTED)
    with contextlib.ExitStack() as stack:
        client = await to_thread(lambda: stack.enter_context(node.websocket("chat", "/ws", FORWARDED)))
        assert json.loads(await to_thread(client.recv)) == ["203.0.113.7", "wss"]
        await to_thread(client.send, message)
        assert await to_thread(client.recv) == message
        await server.aclose()
        with pytest.raises(websockets.ConnectionClosed, match="1012"):
            await to_thread(client.recv)


@with_asyncio
async def test_flask_address_scheme_and_headers(node):
    async with await piko.start_server(create_flask(), "flask", **TRUSTED):
        response = await fetch_json(node, "flask", headers={**FORWARDED, "x-user": "alice", "x_user": "bob"})
        assert response == ["203.0.113.7", "https://flask.example.com/", "alice"]


@with_asyncio
async def test_client_cannot_choose_its_address(node):
    async with await piko.start_server(create_flask(), "untrusted"):
        assert (await fetch_json(node, "untrusted", headers=FORWARDED))[0] == "127.0.0.1"


@with_asyncio
async def test_flask_notices_disconnects(node):
    app = create_flask()
    async with await piko.start_server(app, "gone"):
        with node.connect() as client:
            client.sendall(CHUNKED_POST % b"gone")
            assert await next_entry(app.log) == b"first"
        assert await next_entry(app.log) == "disconnected"
        with contextlib.ExitStack() as stack:
            await to_thread(stack.enter_context, node.open("gone", "/endless"))
        assert await next_entry(app.log) == "stopped"


def endless_wsgi(log):
    def app(environ, start_response):
        start_response("200 OK", [])
        try:
            yield b"first\n"
            while environ["PATH_INFO"] == "/endless":
                time.sleep(0.01)
                yield b"more\n"
        finally:
            log.put(environ["PATH_INFO"])

    return app


@with_asyncio
async def test_head_of_an_endless_response_does_not_stall_the_next_request(node):
    async with await piko.start_server(endless_wsgi(queue.Queue()), "head", threads=1):
        assert await to_thread(node.fetch, "head", "/endless", method="HEAD") == b""
        assert await to_thread(node.fetch, "head") == b"first\n"


@with_asyncio
async def test_unread_request_body_does_not_hide_a_disconnect(node):
    log = queue.Queue()
    async with await piko.start_server(endless_wsgi(log), "unread"):
        with node.connect() as client:
            client.sendall(CHUNKED_POST.replace(b"/upload", b"/endless") % b"unread")
            with client.makefile("rb") as response:
                # Each chunk of the response takes long enough for one of the request to arrive.
                for _ in range(3):
                    await to_thread(eventually, lambda: response.readline() == b"more\n")
                    client.sendall(b"4\r\nnext\r\n")
        assert await next_entry(log) == "/endless"


@with_asyncio
async def test_plain_function_is_detected_as_asgi(node):
    app = create_fastapi()
    async with await piko.start_server(lambda scope, receive, send: app(scope, receive, send), "wrapped"):
        assert (await fetch_json(node, "wrapped"))[0] == "hello"


@with_asyncio
async def test_failed_startup_registers_nothing(node):
    @contextlib.asynccontextmanager
    async def lifespan(_):
        raise RuntimeError("no database")
        yield

    with pytest.raises(piko.PikoError) as error:
        await piko.start_server(fastapi.FastAPI(lifespan=lifespan), "broken")
    assert error.value.code == "startup_failed"
    assert not node.has_endpoint("broken")


def test_refusal_ends_the_lifespan(secure_node):
    app = create_fastapi()
    with pytest.raises(piko.PikoError) as error:
        piko.serve(app, "app", token="wrong", **secure_node.options)
    assert error.value.code == "invalid_token"
    assert list(app.state.log.queue) == ["startup", "shutdown"]


def test_invalid_arguments():
    with pytest.raises(piko.PikoError, match="app: must be"):
        piko.serve("app", create_flask())
    with pytest.raises(piko.PikoError, match="tcp: "):
        piko.serve(create_flask(), "app", tcp=True)
