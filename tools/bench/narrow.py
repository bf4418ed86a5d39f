"""A slow line, like the uplink of a home: how long does a small answer take beside downloads that fill it?"""
import socket, subprocess, threading, time
from contextlib import suppress
from statistics import median

from load import flags
from parts import get

MBIT = 20
#: What the line holds of one connection, bytes. The rest waits at the sender, as it does before a real one.
HELD = 16 << 10
PACKET = 1400


class Line:
    """A relay to a port, which is reached at `self.port` then. All connections share the rate of each direction."""

    def __init__(self, to):
        self.listener = small_socket()
        self.listener.bind(("127.0.0.1", 0))
        self.listener.listen()
        self.port = self.listener.getsockname()[1]
        self.lock, self.free_at = threading.Lock(), {"there": 0, "back": 0}
        threading.Thread(target=self.serve, args=(to,), daemon=True).start()

    def serve(self, to):
        while True:
            near, far = self.listener.accept()[0], small_socket()
            far.connect(("127.0.0.1", to))
            for way in ((near, far, "there"), (far, near, "back")):
                threading.Thread(target=self.carry, args=way, daemon=True).start()

    def carry(self, source, sink, way):
        with suppress(OSError):
            while data := source.recv(HELD // 2):
                with self.lock:
                    due = max(self.free_at[way], time.monotonic())
                    self.free_at[way] = due + len(data) * 8 / (MBIT * 1e6)
                time.sleep(max(0, due - time.monotonic()))
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def small_socket():
    made = socket.socket()
    made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, HELD)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, PACKET)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return made


def beside(port, downloads, seconds=8):
    """The median milliseconds of a small answer, and the Mbit/s of all downloads together."""
    curl = ["curl", "-s", "-m", str(seconds), "-o", "/dev/null", "-w", "%{size_download}", *flags(), f"http://127.0.0.1:{port}/bytes/{1 << 30}"]
    running = [subprocess.Popen(curl, stdout=subprocess.PIPE) for _ in range(downloads)]
    # Queues and windows grow meanwhile.
    time.sleep(seconds / 4)
    took = []
    while running[0].poll() is None:
        began = time.monotonic()
        status, _ = get(port)
        assert status == 200, f"a small request beside downloads was answered {status}"
        took.append((time.monotonic() - began) * 1e3)
        time.sleep(0.05)
    return median(took), sum(int(one.communicate()[0]) for one in running) * 8 / 1e6 / seconds
