"""The services behind the agent."""

import base64
import contextlib
import hashlib
import http.server
import json
import socketserver
import threading
from collections.abc import Iterator
from typing import TypeVar

from . import websocket

Server = TypeVar("Server", bound=socketserver.BaseServer)

DOWNLOAD = bytes(range(256)) * 12_000
FIRST_EVENT = b"data: first\n\n"
# RFC 6455, section 1.3.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


@contextlib.contextmanager
def serving(server: Server) -> Iterator[Server]:
    """Run the server in a thread."""
    server.daemon_threads = True
    with server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def tcp_echo() -> socketserver.TCPServer:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):
                while data := self.request.recv(65_536):
                    self.request.sendall(data)

    return socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)


def udp_echo() -> socketserver.UDPServer:
    class Handler(socketserver.DatagramRequestHandler):
        def handle(self) -> None:
            self.wfile.write(self.rfile.read())

    return socketserver.UDPServer(("127.0.0.1", 0), Handler)


class WebServer(http.server.ThreadingHTTPServer):
    """An HTTP service that records the path of each POST."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), WebHandler)
        self.posts: list[str] = []


class WebHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        match self.path:
            case "/download":
                self.respond(DOWNLOAD)
            case "/events":
                self.start_stream("text/event-stream")
            case "/chunks":
                self.start_stream("application/octet-stream")
            case "/websocket":
                self.echo_frames()
            case _:
                fields = [[name.lower(), value] for name, value in self.headers.items()]
                self.respond(json.dumps(fields).encode())

    def do_POST(self) -> None:
        self.server.posts.append(self.path)
        body = self.read_body()
        if self.path.startswith("/hold"):
            self.wait_for_close()
        else:
            self.respond(hashlib.sha256(body).hexdigest().encode())

    def read_body(self) -> bytes:
        if "content-length" in self.headers:
            return self.rfile.read(int(self.headers["content-length"]))
        body = bytearray()
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size)
            self.rfile.readline()
        self.rfile.readline()
        return bytes(body)

    def respond(self, body: bytes) -> None:
        self.send_response(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def start_stream(self, content_type: str) -> None:
        """Send one chunk of a response that never ends."""
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        self.wfile.write(b"%x\r\n%s\r\n" % (len(FIRST_EVENT), FIRST_EVENT))
        self.wait_for_close()

    def echo_frames(self) -> None:
        digest = hashlib.sha1((self.headers["sec-websocket-key"] + WEBSOCKET_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("connection", "upgrade")
        self.send_header("upgrade", "websocket")
        self.send_header("sec-websocket-accept", base64.b64encode(digest).decode())
        self.end_headers()
        self.close_connection = True
        while frame := websocket.read_frame(self.rfile):
            self.wfile.write(websocket.encode_frame(frame))
            if frame.opcode == websocket.CLOSE:
                return

    def wait_for_close(self) -> None:
        self.close_connection = True
        self.rfile.read()

    def handle(self) -> None:
        # Several checks end their connections on purpose.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *arguments: object) -> None:
        pass
