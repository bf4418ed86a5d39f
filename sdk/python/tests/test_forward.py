"""`forward`, and the options, tokens, events and errors that all listeners share."""

import asyncio
import gc
import http.server
import pickle
import queue
import socket
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import piko
import pytest
from support import TIMEOUT, Node, connect_to_public_port, eventually, with_asyncio


class Service(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/slow":
            self.server.entered.set()
            self.server.proceed.wait(TIMEOUT)
        self.send_response(200)
        self.send_header("content-length", "5")
        self.end_headers()
        self.wfile.write(b"hello")

    def log_message(self, *_):
        pass


@pytest.fixture
def service():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Service) as server:
        server.entered, server.proceed = threading.Event(), threading.Event()
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def port(service):
    return service.server_port


def test_forward_serves_until_closed(node, port):
    with piko.forward("app", port) as listener:
        assert (listener.endpoint, listener.url) == ("app", "https://app.example.com")
        assert node.fetch("app") == b"hello"
        with pytest.raises(TimeoutError):
            listener.wait(0.01)
    listener.wait()
    listener.close()
    eventually(lambda: not node.has_endpoint("app"))


def test_listener_outlives_its_last_reference(node, port):
    agent = weakref.ref(piko.forward("unreferenced", port)._agent)
    gc.collect()
    assert node.fetch("unreferenced") == b"hello"
    agent().native.close()


def test_close_waits_for_requests_in_flight(node, service, port):
    listener = piko.forward("slow", port)
    with ThreadPoolExecutor() as pool:
        response = pool.submit(node.fetch, "slow", "/slow")
        assert service.entered.wait(TIMEOUT)
        closing = pool.submit(listener.close)
        eventually(lambda: not node.has_endpoint("slow"))
        assert not closing.done()
        service.proceed.set()
        assert response.result() == b"hello"


def test_tcp_on_a_public_port(port):
    with piko.forward("raw", f"127.0.0.1:{port}", tcp=True, remote_port=0) as listener:
        with connect_to_public_port(listener) as client, client.makefile("rb") as reader:
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert reader.read().endswith(b"hello")


def test_allow_ips(node, port):
    with piko.forward("private", port, allow_ips=["203.0.113.0/24"]):
        assert node.fetch("private", headers={"x-forwarded-for": "203.0.113.7"}) == b"hello"
        with node.open("private") as response:
            assert response.status == 403


def test_events_follow_a_restart_of_the_node(tmp_path, port):
    events = queue.Queue()
    with Node(tmp_path) as first:
        listener = piko.forward("app", port, url=first.url, on_event=events.put)
        assert events.get(timeout=TIMEOUT) == piko.Connected(first.logged("node started")[0]["node.id"])
    with listener:
        eventually(lambda: isinstance(events.get(timeout=TIMEOUT), piko.Disconnected))
        with Node(tmp_path, upstream_port=first.upstream_port) as second:
            eventually(lambda: isinstance(events.get(timeout=TIMEOUT), piko.Connected))
            assert second.fetch("app") == b"hello"


def test_listener_refused_after_a_reconnect_is_reported(tmp_path, port):
    events = queue.Queue()

    def is_refusal():
        event = events.get(timeout=TIMEOUT)
        return isinstance(event, piko.Failed) and "proxy.ports.range" in event.reason

    with Node(tmp_path, ports="32700-32700") as first:
        listener = piko.forward("db", port, url=first.url, tcp=True, remote_port=32700, on_event=events.put)
    with listener, Node(tmp_path, upstream_port=first.upstream_port):
        eventually(is_refusal)


def test_exit_in_on_event_does_not_block_close(port):
    listener = piko.forward("exits", port, on_event=lambda _: sys.exit(1))
    closing = threading.Thread(target=listener.close, daemon=True)
    closing.start()
    closing.join(TIMEOUT)
    assert not closing.is_alive()


def test_huge_grace_period_means_no_limit(node, port):
    with piko.forward("patient", port, grace_period=sys.maxsize):
        assert node.fetch("patient") == b"hello"


@with_asyncio
async def test_connect_timeout_does_not_block_the_loop(port):
    failed = asyncio.Event()
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        with pytest.raises(piko.PikoError) as error:
            await piko.forward_async("app", port, url=url, connect_timeout=0.5, on_event=lambda _: failed.set())
    assert error.value.code == "connect_timeout"
    assert failed.is_set()


def test_token_file_hosts_and_ca_from_the_environment(secure_node, port, tmp_path, monkeypatch):
    (tmp_path / "token").write_text(secure_node.token("app", "--hosts=app.example.org"))
    monkeypatch.setenv("PIKO_CONNECT_URL", secure_node.url)
    monkeypatch.setenv("PIKO_CONNECT_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("PIKO_CONNECT_TLS_ROOT_CAS", str(secure_node.options["ca_file"]))
    with piko.forward("app", port, hosts=["app.example.org"]) as listener:
        assert listener.hosts == ["app.example.org"]
        assert secure_node.fetch("app", headers={"host": "app.example.org"}) == b"hello"
    token = secure_node.token("other")
    with piko.forward("other", port, token=token) as listener:
        assert secure_node.fetch("other") == b"hello"
        assert token not in repr(listener) + repr(vars(listener._agent))


def test_node_must_be_trusted(secure_node, port):
    with pytest.raises(piko.PikoError, match="certificate"):
        piko.forward("app", port, url=secure_node.url, connect_timeout=2)
    with pytest.raises(piko.PikoError, match="missing.pem") as error:
        piko.forward("app", port, url=secure_node.url, ca_file="missing.pem")
    assert error.value.code == "invalid_config"


def test_refusals_carry_the_code_but_not_the_token(secure_node, port):
    for token, code in [
        (None, "missing_authorization"),
        ("hunter2", "invalid_token"),
        (secure_node.token("other"), "endpoint_not_permitted"),
    ]:
        with pytest.raises(piko.PikoError) as error:
            piko.forward("app", port, token=token, **secure_node.options)
        assert error.value.code == pickle.loads(pickle.dumps(error.value)).code == code
        assert code in str(error.value)
        assert str(token) not in repr(error.value)


@with_asyncio
async def test_token_provider_is_asked_again_before_expiry(secure_node, port):
    loop, renewals_at_call = asyncio.get_running_loop(), []

    async def provide():
        assert asyncio.get_running_loop() is loop
        renewals_at_call.append(len(secure_node.logged("renewed")))
        return secure_node.token("app", "--expires=4s")

    def is_renewed():
        return len(renewals_at_call) > 1 and len(secure_node.logged("renewed")) > renewals_at_call[1]

    async with await piko.forward_async("app", port, token_provider=provide, tunnels=1, **secure_node.options):
        await asyncio.to_thread(eventually, is_renewed)


def test_set_token_renews_the_tunnel(secure_node, port):
    renewals = len(secure_node.logged("renewed"))
    with piko.forward("app", port, token=secure_node.token("app"), **secure_node.options) as listener:
        listener.set_token(secure_node.token("app", "--expires=90d"))
        eventually(lambda: len(secure_node.logged("renewed")) > renewals)


def test_error_of_the_token_provider_is_the_cause(port):
    def provide():
        raise KeyError("hunter2")

    with pytest.raises(piko.PikoError, match="KeyError") as error:
        piko.forward("app", port, token_provider=provide, connect_timeout=0.5)
    assert isinstance(error.value.__cause__, KeyError)
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"endpoint": "not valid"}, "not valid"),
        ({"endpoint": 5}, "endpoint"),
        ({"addr": "no:such:address"}, "no:such:address"),
        ({"addr": None}, "addr: must be"),
        ({"url": "ftp://127.0.0.1"}, "invalid url"),
        ({"tokn": "hunter2"}, "tokn: unknown option"),
        ({"token": b"hunter2"}, "token: must be a string"),
        ({"token": "hunter2", "token_file": "file"}, "set only one"),
        ({"token_provider": "hunter2"}, "token_provider: must be callable"),
        ({"token_file": "missing"}, "token_file"),
        ({"hosts": "example.org"}, "hosts: must be a list"),
        ({"allow_ips": []}, "allow_ips: is empty"),
        ({"remote_port": 70000, "tcp": True}, "remote_port: "),
        ({"connect_timeout": -1}, "connect_timeout: must be a number of seconds"),
        ({"grace_period": float("inf")}, "grace_period: must be a number of seconds"),
    ],
)
def test_invalid_arguments(arguments, message, port):
    with pytest.raises(piko.PikoError, match=message) as error:
        piko.forward(**{"endpoint": "app", "addr": port, **arguments})
    assert error.value.code == "invalid_config"
    assert "hunter2" not in repr(error.value)


@pytest.mark.parametrize("variable", ["PIKO_CONNECT_TIMEOUT", "PIKO_CONNECT_TUNNELS", "PIKO_BASIC_AUTH"])
def test_invalid_variables(variable, port, monkeypatch):
    monkeypatch.setenv(variable, "a:b")
    with pytest.raises(piko.PikoError, match=variable):
        piko.forward("app", port)
