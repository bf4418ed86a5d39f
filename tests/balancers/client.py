"""An HTTP client of the load balancer. It runs curl, which also speaks HTTP/2 without TLS."""

import contextlib
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from .cluster import CLIENT, DEADLINE
from .examples import PUBLIC, find_program
from .running import Balancer


@dataclass(frozen=True)
class Client:
    """A client of one port, with one version of HTTP."""

    balancer: Balancer
    port: int
    is_http2: bool

    def host(self, endpoint: str) -> str:
        return f"{endpoint}.example.test:{self.port}"

    def request(
        self, endpoint: str, path: str = "/", headers: Sequence[str] = (), body: bytes | None = None
    ) -> tuple[int, bytes]:
        """Send a GET, or a POST if there is a body. Return the status and the body of the response."""
        command = [*self._command(endpoint, path), "--max-time", str(DEADLINE), "--write-out", "%{http_code}"]
        for header in headers:
            command += ["--header", header]
        if body is not None:
            command += ["--data-binary", "@-"]
        result = subprocess.run(command, input=body, capture_output=True, env={})
        assert result.returncode == 0, result.stderr.decode()
        return int(result.stdout[-3:]), result.stdout[:-3]

    @contextlib.contextmanager
    def pending(self, endpoint: str, path: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
        """Start a request, and close its connection at the end of the block."""
        command = [*self._command(endpoint, path), "--no-buffer", *options]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env={}) as process:
            try:
                yield process
            finally:
                process.kill()

    def _command(self, endpoint: str, path: str) -> list[str]:
        version = "--http2-prior-knowledge" if self.is_http2 else "--http1.1"
        route = ["--interface", CLIENT, "--connect-to", f"::{PUBLIC}:"]
        url = f"http://{self.host(endpoint)}{path}"
        return [find_program("curl"), "--disable", "--silent", "--show-error", version, *route, url]
