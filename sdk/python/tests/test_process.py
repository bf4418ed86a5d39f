"""Signals, exit and fork, each in its own interpreter."""

import signal
import socket

import pytest
from support import TIMEOUT, eventually, script

PRELUDE = """
import asyncio, os, piko, signal, threading, time

# A shell starts background jobs with SIGINT ignored, and Python then installs no handler.
signal.signal(signal.SIGINT, signal.default_int_handler)

def wsgi(environ, start_response):
    start_response("200 OK", [])
    yield b"hello"
    if environ["PATH_INFO"] == "/stuck":
        time.sleep(600)

async def listen(endpoint):
    # This sets a wakeup fd. Without one, asyncio misses a signal that arrives just before it sleeps.
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, lambda: None)
    async with await piko.listen(endpoint) as listener:
        print("ready")
        connections = [connection async for connection in listener]

def serve(endpoint):
    options = {"log_level": "warning"}
    piko.serve(wsgi, endpoint, uvicorn_options=options, on_event=lambda event: print("ready"))
"""
UNTIL_INTERRUPTED = "try:\n    {}\nexcept KeyboardInterrupt:\n    pass"
FORWARD = "listener = piko.forward('signal', 'unix:/nonexistent'); print('ready'); listener.wait()"
PROGRAMS = {"forward": FORWARD, "listen": "asyncio.run(listen('signal'))", "serve": "serve('signal')"}


def assert_clean_exit(process):
    _, errors = process.communicate(timeout=TIMEOUT)
    assert (process.returncode, errors) == (0, "")


@pytest.mark.parametrize("name", PROGRAMS)
def test_ctrl_c_while_connected(name):
    with script(PRELUDE + UNTIL_INTERRUPTED.format(PROGRAMS[name])) as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGINT)
        assert_clean_exit(process)


@pytest.mark.parametrize("name", PROGRAMS)
def test_ctrl_c_while_connecting(name, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT)
        monkeypatch.setenv("PIKO_CONNECT_URL", f"http://127.0.0.1:{silent.getsockname()[1]}")
        with script(PRELUDE + UNTIL_INTERRUPTED.format(PROGRAMS[name])) as process, silent.accept()[0]:
            process.send_signal(signal.SIGINT)
            assert_clean_exit(process)


def test_serve_returns_on_sigterm(node):
    with script(PRELUDE + "serve('term')") as process:
        eventually(lambda: node.has_endpoint("term"))
        assert node.fetch("term") == b"hello"
        process.terminate()
        assert_clean_exit(process)


def test_second_ctrl_c_does_not_wait(node):
    with script(PRELUDE + "serve('twice')") as process:
        eventually(lambda: node.has_endpoint("twice"))
        with node.open("twice", "/stuck"):
            process.send_signal(signal.SIGINT)
            eventually(lambda: not node.has_endpoint("twice"))
            process.send_signal(signal.SIGINT)
            assert process.wait(TIMEOUT) == -signal.SIGINT


def test_exit_with_open_listeners(node):
    program = """
listener = piko.forward("exit", "unix:/nonexistent")
threading.Thread(target=listener.wait, daemon=True).start()
asked = threading.Event()
stuck = {"token_provider": lambda: (asked.set(), time.sleep(600))}
threading.Thread(target=piko.forward, args=("other", "unix:/nonexistent"), kwargs=stuck, daemon=True).start()
asked.wait()
asyncio.run(piko.listen("third"))
"""
    with script(PRELUDE + program) as process:
        assert_clean_exit(process)
    eventually(lambda: not node.has_endpoint("exit"))


def test_forked_child_can_connect(monkeypatch):
    monkeypatch.setenv("PYTHONWARNINGS", "ignore::DeprecationWarning")
    program = """
parent = piko.forward("parent", "unix:/nonexistent")
if os.fork() == 0:
    piko.forward("child", "unix:/nonexistent").close()
else:
    assert os.wait()[1] == 0
    parent.close()
"""
    with script(PRELUDE + program) as process:
        assert_clean_exit(process)


def test_forked_child_holds_no_tunnel(monkeypatch):
    monkeypatch.setenv("PYTHONWARNINGS", "ignore::DeprecationWarning")
    program = """
import contextlib, socket
address = "127.0.0.1", int(os.environ["PIKO_CONNECT_URL"].rpartition(":")[2])

def connections_to_node():
    for descriptor in range(3, 256):
        with contextlib.suppress(OSError), socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
            if copy.getpeername() == address:
                yield descriptor

piko.forward("closed", "unix:/nonexistent").close()
# They may reuse the descriptors of the closed listener.
own = [socket.create_connection(address) for _ in range(8)]
with piko.forward("forks", "unix:/nonexistent", on_event=lambda event: print(type(event).__name__)):
    for _ in range(20):
        if os.fork() == 0:
            os._exit(list(connections_to_node()) != sorted(connection.fileno() for connection in own))
        assert os.wait()[1] == 0
    assert len(list(connections_to_node())) > len(own)
"""
    with script(PRELUDE + program) as process:
        assert process.communicate(timeout=TIMEOUT) == ("Connected\n", "")
