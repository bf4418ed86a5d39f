"""Steady clients. Each is a function that makes one exchange, and raises an error if it fails."""

import collections
import contextlib
import http.client
import itertools
import re
import socket
import threading
import time

from .daemons import NETWORK_ERRORS, check
from .program import CheckError

HOST = "web.tunnel.example.com"
INTERVAL = 0.1
TIMEOUT = 30


class HttpClient:
    """Alternates between GET and POST, and never retries."""

    def __init__(self, address, token, keep_alive=False, tls=None):
        self.address, self.token, self.keep_alive, self.tls = address, token, keep_alive, tls
        self.methods = itertools.cycle([("GET", b""), ("POST", b"x" * 1000)])
        self.connection = http.client.HTTPConnection(HOST)

    def send(self, method, body):
        """Returns the status, and the body without a request ID, so that equal errors are counted together."""
        try:
            if self.connection.sock is None:
                sock = socket.create_connection(self.address, TIMEOUT)
                self.connection.sock = self.tls.wrap_socket(sock, server_hostname=HOST) if self.tls else sock
            self.connection.request(method, "/", body, {"authorization": f"Bearer {self.token}"})
            response = self.connection.getresponse()
            return response.status, re.sub(rb',"request_id":"\w+"', b"", response.read())
        except NETWORK_ERRORS:
            self.connection.close()
            raise
        finally:
            if not self.keep_alive:
                self.connection.close()

    def is_served(self):
        method, body = next(self.methods)
        status, received = self.send(method, body)
        check((status, received) == (200, body), f"{method}: {status} {received[:200]}")
        return True

    def is_refused(self):
        """Any other response, even a 502, means that the token passed authentication."""
        status, received = self.send("GET", b"")
        check(status == 401 and b"revoked_token" in received, f"a revoked token got {status} {received[:200]}")
        return True

    def is_not_accepted(self):
        """Like `is_refused`, for times when no node may be running."""
        with contextlib.suppress(*NETWORK_ERRORS):
            self.is_refused()


def tcp_echo(address):
    with socket.create_connection(address, TIMEOUT) as sock:
        sock.sendall(b"ping")
        check(sock.recv(4, socket.MSG_WAITALL) == b"ping", "the connection closed without an echo")
    return True


def udp_echo(address):
    """Makes three attempts, as a resolver does, because a datagram may be lost when its flow moves."""
    for _ in range(3):
        with socket.socket(type=socket.SOCK_DGRAM) as sock, contextlib.suppress(OSError):
            sock.settimeout(3)
            sock.sendto(b"ping", address)
            if sock.recv(16) == b"ping":
                return True
    raise CheckError("no echo in three attempts")


@contextlib.contextmanager
def steady(clients, report, may_lose=0):
    """Repeats each of the named clients for the duration of the block. Fails if more than `may_lose` exchanges do."""
    stop = threading.Event()
    outcomes = []

    def repeat(name, exchange):
        while not stop.wait(INTERVAL):
            began = time.strftime("%T", time.gmtime())
            try:
                exchange()
                outcomes.append(None)
            except Exception as error:
                outcomes.append((f"{name}: {type(error).__name__}: {error}", began))

    threads = [threading.Thread(target=repeat, args=client, daemon=True) for client in clients.items()]
    for thread in threads:
        thread.start()
    try:
        yield
        # The last pod has only just become ready.
        time.sleep(2)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
        failures = collections.defaultdict(list)
        for message, began in filter(None, outcomes):
            failures[message].append(began)
        lost = sum(map(len, failures.values()))
        report(f"{lost} of {len(outcomes):,} exchanges failed")
        for message, times in list(failures.items())[:10]:
            report(f"{len(times)} from {times[0]} to {times[-1]}: {message}")
    check(lost <= may_lose, "a steady client failed")
