"""Echo servers on the Kubernetes node, for agents to expose."""

import contextlib
import http.server
import socketserver
import threading

from cluster import NODE_IP
from namespace import Namespace

HTTP_PORT, ECHO_PORT = 9080, 9007


class HttpEcho(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(body), body))

    do_GET = do_POST


class TcpEcho(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(ConnectionError):
            while data := self.request.recv(65536):
                self.request.sendall(data)


class UdpEcho(socketserver.BaseRequestHandler):
    def handle(self):
        data, sock = self.request
        sock.sendto(data, self.client_address)


class TcpServer(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128


def start_named(name):
    """Starts an HTTP server that responds with `name`, and returns its port."""

    class Named(HttpEcho):
        def do_GET(self):
            self.wfile.write(f"HTTP/1.1 200 OK\r\ncontent-length: {len(name)}\r\n\r\n{name}".encode())

    server = TcpServer((NODE_IP, 0), Named)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_address[1]


def start(cluster):
    """Starts the servers. The HTTP one is the guide's `web.default.svc:80`."""
    for server in (
        TcpServer((NODE_IP, HTTP_PORT), HttpEcho),
        TcpServer((NODE_IP, ECHO_PORT), TcpEcho),
        socketserver.UDPServer((NODE_IP, ECHO_PORT), UdpEcho),
    ):
        threading.Thread(target=server.serve_forever, daemon=True).start()
    Namespace(cluster, "default").add_service("web", 80, HTTP_PORT)
