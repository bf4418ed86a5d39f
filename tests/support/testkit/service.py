"""An HTTP service for an agent to publish, or for a plugin to call."""

import contextlib
import http.server
import threading
from collections.abc import Mapping


class Handler(http.server.BaseHTTPRequestHandler):
    """The base of a test's request handler. It logs nothing, and tolerates a client that leaves early."""

    def read_body(self) -> bytes:
        """Read the request's body, whether it has a length or is chunked."""
        if self.headers["transfer-encoding"] != "chunked":
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        chunks = []
        while size := int(self.rfile.readline(), 16):
            chunks.append(self.rfile.read(size + 2)[:-2])
        # Trailers follow the last chunk, and end with an empty line.
        while self.rfile.readline().strip():
            pass
        return b"".join(chunks)

    def send(self, status: int, body: bytes = b"", headers: Mapping[str, str] | None = None) -> None:
        """Send a whole response with its length."""
        self.send_response(status)
        for name, value in (headers or {}).items():
            self.send_header(name, value)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle(self) -> None:
        # A node closes the connection of a response that it discards or that a plugin ends early.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def log_message(self, *_: object) -> None:
        pass


class Service(http.server.ThreadingHTTPServer):
    """A server on a free loopback port that serves until the process ends, or until its `with` block does.

    Each keyword argument becomes an attribute, which the handler reads from `self.server`.
    """

    def __init__(self, handler: type[Handler], **state: object) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        vars(self).update(state)
        self.addr = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()
