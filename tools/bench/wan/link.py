"""A slow, lossy or interrupted link between this network namespace and a new one. Needs root and /dev/net/tun.

A relay process forwards IP packets between two TUN devices, so the kernel's TCP sees real delay, queueing and loss.
It replaces netem, which many kernels lack.
"""

import collections
import contextlib
import ctypes
import fcntl
import mmap
import os
import random
import select
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address

#: From the range for benchmarks (RFC 2544).
SUBNET, LOCAL, REMOTE = "198.18.0.0/24", "198.18.0.1", "198.18.0.2"
DEVICE, MTU = "wan", 1500
CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x40000000, 0x400454CA, 0x1, 0x1000
#: The relay's shortest sleep, in seconds. Batching packets saves most of its CPU time.
TICK = 0.001
#: A packet that is delivered this many seconds after it was due counts as late.
LATE = 0.01


@dataclass(frozen=True)
class Profile:
    """The same in both directions."""

    mbit: float = 10
    rtt: float = 0.06
    #: The length of the tail-drop queue, in seconds.
    buffer: float = 0.1
    loss: float = 0
    #: The default of both hosts. A socket can still choose another once it is established.
    congestion_control: str = "cubic"


class State(ctypes.Structure):
    """Memory shared with the relay."""

    _fields_ = [(name, ctypes.c_uint64) for name in ("down", "bytes", "packets", "late_packets")]


def call_libc(function: str, *args: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*args):
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)


def open_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def open_device(address: str, congestion_control: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI))
    ip(
        "link set lo up",
        # Router solicitations would count as idle traffic, and only the relay may drop packets.
        f"link set {DEVICE} addrgenmode none txqueuelen 10000 mtu {MTU}",
        f"link set {DEVICE} up",
        f"address add {address}/32 dev {DEVICE}",
        # Unlike the sysctl, a route may name an algorithm outside the host's tcp_allowed_congestion_control.
        f"route add {SUBNET} dev {DEVICE} congctl {congestion_control}",
    )
    return device


class Link:
    """The caller must already have left the host's network namespace."""

    def __init__(self, profile: Profile) -> None:
        self.remote_address = IPv4Address(REMOTE)
        self.local_namespace = open_namespace()
        call_libc("unshare", CLONE_NEWNET)
        self.remote_namespace = open_namespace()
        with self.remote():
            remote = open_device(REMOTE, profile.congestion_control)
        local = open_device(LOCAL, profile.congestion_control)
        # Some builds of Python, such as conda-forge's, lack os.memfd_create.
        memory, path = tempfile.mkstemp(prefix="piko-link-")
        os.unlink(path)
        os.ftruncate(memory, ctypes.sizeof(State))
        self.state = State.from_buffer(mmap.mmap(memory, 0))
        descriptors = (local, remote, memory)
        args = map(str, (*descriptors, profile.mbit, profile.rtt, profile.buffer, profile.loss))
        self.relay = subprocess.Popen(
            [sys.executable, __file__, *args], stdin=subprocess.PIPE, pass_fds=descriptors, process_group=0
        )
        for descriptor in descriptors:
            os.close(descriptor)

    @contextlib.contextmanager
    def remote(self) -> Iterator[None]:
        """Sockets and processes that this thread creates meanwhile are on the remote host."""
        call_libc("setns", self.remote_namespace, CLONE_NEWNET)
        try:
            yield
        finally:
            call_libc("setns", self.local_namespace, CLONE_NEWNET)

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Drop every packet, without notice to either host."""
        self.state.down = True
        try:
            yield
        finally:
            self.state.down = False

    def renumber(self) -> None:
        old = self.remote_address
        self.remote_address += 1
        with self.remote():
            ip(f"address add {self.remote_address}/32 dev {DEVICE}", f"address del {old}/32 dev {DEVICE}")

    def flush_nat(self, reset: bool = False) -> None:
        """Put the remote host behind a NAT that has lost its mappings. Needs iptables and conntrack.

        UDP flows continue from a new port. Segments of open TCP connections are dropped, or their sender gets a reset.
        """
        unknown = "-m conntrack --ctstate NEW,INVALID"
        # Outgoing segments need no rule for a reset: they leave from a new port, which the local host rejects.
        reject = f"-A INPUT -i {DEVICE} -p tcp {unknown} -j REJECT --reject-with tcp-reset"
        drop = f"-A OUTPUT -o {DEVICE} -p tcp ! --syn {unknown} -j DROP"
        rules = ["*filter", reject if reset else drop, f"-A INPUT -i {DEVICE} {unknown} -j DROP", "COMMIT"]
        rules += ["*nat", f"-A POSTROUTING -o {DEVICE} -j MASQUERADE --random", "COMMIT", ""]
        with self.remote():
            subprocess.run(["iptables-restore"], input="\n".join(rules), text=True, check=True)
            subprocess.run(["conntrack", "--flush"], capture_output=True, check=True)

    def close(self) -> None:
        self.relay.communicate()
        os.close(self.local_namespace)
        os.close(self.remote_namespace)


class Direction:
    def __init__(self, source: int, sink: int, profile: Profile, state: State) -> None:
        self.source, self.sink, self.profile, self.state = source, sink, profile, state
        self.in_flight: collections.deque[tuple[float, bytes]] = collections.deque()
        self.busy_until = 0.0

    def receive(self, now: float) -> None:
        profile = self.profile
        while True:
            try:
                packet = os.read(self.source, MTU)
            except BlockingIOError:
                return
            self.state.bytes += len(packet)
            if self.state.down or self.busy_until - now > profile.buffer or random.random() < profile.loss:
                continue
            self.busy_until = max(self.busy_until, now) + len(packet) * 8e-6 / profile.mbit
            self.in_flight.append((self.busy_until + profile.rtt / 2, packet))

    def deliver(self, now: float) -> None:
        while self.in_flight and self.in_flight[0][0] <= now:
            due, packet = self.in_flight.popleft()
            os.write(self.sink, packet)
            self.state.packets += 1
            if now - due > LATE:
                self.state.late_packets += 1


def relay() -> None:
    """Forward packets until standard input closes, so that the relay cannot outlive its parent."""
    local, remote, memory = map(int, sys.argv[1:4])
    mbit, rtt, buffer, loss = map(float, sys.argv[4:])
    profile, state = Profile(mbit, rtt, buffer, loss), State.from_buffer(mmap.mmap(memory, 0))
    directions = Direction(local, remote, profile, state), Direction(remote, local, profile, state)
    parent = sys.stdin.fileno()
    while True:
        due = [direction.in_flight[0][0] for direction in directions if direction.in_flight]
        timeout = max(TICK, min(due) - time.monotonic()) if due else None
        if parent in select.select([local, remote, parent], [], [], timeout)[0]:
            return
        now = time.monotonic()
        for direction in directions:
            direction.deliver(now)
        # Delivery produces acknowledgments at once, so reading afterwards saves a wakeup.
        for direction in directions:
            direction.receive(now)


if __name__ == "__main__":
    relay()
