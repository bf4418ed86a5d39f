"""What PEP 3333 and ASGI promise an application, and what a library must do in a forked child."""

import asyncio
import copy
import json
import sys
from asyncio import to_thread

import piko
import pytest
from support import TIMEOUT, script, with_asyncio


def wsgi(environ, start_response):
    path = environ["PATH_INFO"]
    write = start_response("200 OK", [("Cache-Control", "max-age=600")])
    if path == "/fails":
        raise RuntimeError("before the first chunk")
    if path == "/replaces":
        try:
            raise RuntimeError("no database")
        except RuntimeError:
            start_response("503 Service Unavailable", [], sys.exc_info())
    write(path.encode("latin-1"))
    yield from environ["wsgi.input"].readlines()


@with_asyncio
async def test_wsgi_keeps_its_bytes_and_may_replace_its_status(node):
    def head(path):
        with node.open("pep", path) as response:
            return response.status, response.getheader("cache-control")

    async with await piko.start_server(wsgi, "pep"):
        assert await to_thread(head, "/replaces") == (503, None)
        assert await to_thread(head, "/fails") == (500, None)
        for body in (b"", b"a\nb"):
            assert await to_thread(node.fetch, "pep", "/caf%E9", body) == b"/caf\xe9" + body


@with_asyncio
async def test_the_scope_can_be_copied_and_names_the_public_host(node):
    async def app(scope, receive, send):
        if scope["type"] == "http":
            await send({"type": "http.response.start", "status": 200})
            await send({"type": "http.response.body", "body": json.dumps(copy.deepcopy(scope)["server"]).encode()})

    async with await piko.start_server(app, "scope"):
        for headers, port in [({"x-forwarded-proto": "https"}, 443), ({"host": "scope.example.com:81"}, 81)]:
            assert json.loads(await to_thread(node.fetch, "scope", headers=headers)) == ["scope.example.com", port]


@with_asyncio
async def test_a_coroutine_receives_events_and_serve_refuses_a_running_loop():
    events = asyncio.Queue()
    async with await piko.forward_async("events", 1, on_event=events.put):
        assert isinstance(await events.get(), piko.Connected)
    with pytest.raises(piko.PikoError, match="start_server"):
        piko.serve(wsgi, "nested")


def test_a_forked_child_leaves_the_with_block():
    source = """
        import os, signal, sys, piko
        with piko.forward("prefork", "unix:/nonexistent"):
            if os.fork() == 0:
                signal.alarm(10)
                sys.exit(0)
            print(os.wait()[1])
    """
    with script(source) as process:
        assert process.communicate(timeout=TIMEOUT)[0] == "0\n"


def test_a_signal_reaches_the_hook_of_streaming_libraries():
    source = """
        import os, signal, piko, uvicorn
        original = uvicorn.Server.handle_exit
        uvicorn.Server.handle_exit = lambda *arguments: (print("hook"), original(*arguments))
        wait = piko.Server.wait_closed
        piko.Server.wait_closed = lambda server: (os.kill(os.getpid(), signal.SIGTERM), wait(server))[1]
        piko.serve(lambda environ, start_response: [], "hook")
    """
    with script(source) as process:
        assert process.communicate(timeout=TIMEOUT)[0] == "hook\n"


@with_asyncio
async def test_an_application_of_another_interface_is_refused():
    class Application:  # as in aiohttp
        async def __call__(self):
            return self

    with pytest.raises(piko.PikoError, match="use `forward`"):
        await piko.start_server(Application(), "aiohttp")


@with_asyncio
async def test_a_second_server_on_an_endpoint_is_reported(caplog):
    for _ in range(2):
        async with await piko.start_server(wsgi, "cell"):
            assert "already serves" not in caplog.text
    async with await piko.start_server(wsgi, "cell"), await piko.start_server(wsgi, "cell"):
        assert "already serves" in caplog.text
