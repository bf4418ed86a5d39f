"""The services behind the node."""

import contextlib
import queue
import shutil
import socket
import subprocess
from pathlib import Path

from testkit import free_port, wait_for
from testkit.service import Handler, Service

# 100 kB of server-sent events. Chunks end inside the multibyte characters, which have no case.
EVENT = f"data: {'some text ' * 46}{'€' * 10}..\n\n".encode()
BLOCK = EVENT * 200


class Streams(Handler):
    """`/blocks/N` repeats BLOCK, `/script` sends the chunks in the server's queue, and `/quiet` stalls."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def chunks(self):
        if self.path.startswith("/blocks/"):
            yield from [BLOCK] * int(self.path.removeprefix("/blocks/"))
        elif self.path == "/script":
            yield from iter(self.server.script.get, None)
        elif self.path == "/quiet":
            yield EVENT
            self.rfile.read(1)

    def do_GET(self):
        self.send_response(200)
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        for chunk in self.chunks():
            self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        self.wfile.write(b"0\r\n\r\n")

    def do_PUT(self) -> None:
        """Record the request in the server's `attempts`."""
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.attempts.append((self.headers.get_all("x-attempt"), body))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()


def streaming_service():
    return Service(Streams, script=queue.SimpleQueue(), attempts=[])


@contextlib.contextmanager
def nginx():
    """Serve BLOCK with gzip and ranges, and yield the port."""
    program = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
    assert program, "missing program: install nginx"
    port = free_port()
    Path("index.html").write_bytes(BLOCK)
    paths = "".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    Path("nginx.conf").write_text(f"""
        daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
        http {{ access_log off; {paths} gzip on; gzip_proxied any; server {{ listen 127.0.0.1:{port}; root .; }} }}""")
    with subprocess.Popen([program, "-p", Path.cwd(), "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            wait_for("NGINX", lambda: socket.create_connection(("127.0.0.1", port)).close() or True)
            yield port
        finally:
            process.kill()
