"""The programs: how each server starts, and what its clients must see. A check gets the address to connect to."""

import hashlib
import json
import shutil
import socket
import types

import postgresql
import ssh as openssh
from common import pattern, sh


def expect(seen, right):
    assert seen == right, f"expected {right!r}, got {seen!r}"


def start_postgresql(work, port):
    return next(postgresql.start(work, port))


def check_postgresql(host, port):
    way = types.SimpleNamespace(host=host, port=port)
    rows = "".join(f"{n}\n" for n in range(20_000))
    copy = f"create temporary table t (a int);\n\\copy t from stdin\n{rows}\\.\nselect sum(a) from t;\n"
    expect(postgresql.sql(way, copy), str(sum(range(20_000))))
    pgbench = ["pgbench", "-h", host, "-p", str(port), "-U", "me"]
    sh([*pgbench, "-i", "-q", "postgres"])
    # -C opens a connection for each transaction.
    for flags, count in ((["-t", "50"], 200), (["-t", "5", "-C", "-S"], 20)):
        output = sh([*pgbench, "-c", "4", *flags, "postgres"])
        assert f"processed: {count}/{count}" in output, output


def start_redis(work, port):
    return ["redis-server", "--port", port, "--bind", "127.0.0.1", "--save", "", "--dir", work]


def check_redis(host, port):
    address = ["-h", host, "-p", str(port)]
    sh(["redis-cli", *address, "flushall"])
    for flags in (["-n", "2000"], ["-n", "16000", "-P", "16"]):
        sh(["redis-benchmark", *address, "-q", "-c", "20", *flags, "incr", "counter"])
    # With pipelining, some versions send a few more requests than they were asked to.
    count = int(sh(["redis-cli", *address, "get", "counter"]))
    assert 18_000 <= count <= 18_000 + 20 * 16, count


def start_ssh(work, port):
    return next(openssh.start(work, port))


def check_ssh(host, port):
    # The server speaks first: its banner must arrive although the client has sent nothing.
    with socket.create_connection((host, port), 10) as connection, connection.makefile("rb") as reader:
        expect(reader.read(8), b"SSH-2.0-")
    way, data = types.SimpleNamespace(host=host, port=port), pattern(2_000_000)
    expect(openssh.ssh(way, "sha256sum", input=data).split()[-2], hashlib.sha256(data).hexdigest())


def start_iperf3(work, port):
    return ["iperf3", "--server", "--bind", "127.0.0.1", "--port", port]


def iperf3(host, port, *flags):
    # The server refuses clients until it has cleaned up after the previous one.
    for _ in range(20):
        report = json.loads(sh(["iperf3", "--json", "--client", host, "--port", str(port), *flags], ok=False))
        if not any(words in report.get("error", "") for words in ("busy", "refused", "reset", "closed unexpectedly")):
            break
    assert "error" not in report, report["error"]
    return report["end"]


def check_iperf3(host, port):
    for direction in ([], ["--reverse"]):
        received = iperf3(host, port, "--time", "1", "--bitrate", "100M", *direction)["sum_received"]
        assert received["bytes"] > 100_000, received
        datagrams = iperf3(host, port, "--udp", "--time", "1", "--bitrate", "2M", "--length", "1200", *direction)
        received = datagrams["sum_received"]
        assert received["bytes"] > 0 and received["bytes"] % 1200 == 0 and received["lost_percent"] < 10, received


#: Three of these exceed 512 bytes, so that a client without EDNS must retry over TCP.
TEXT = "x" * 250


def start_dns(work, port):
    return [
        shutil.which("dnsmasq") or "/usr/sbin/dnsmasq",
        "--no-daemon",
        "--conf-file=/dev/null",
        "--no-resolv",
        "--no-hosts",
        "--bind-interfaces",
        "--listen-address=127.0.0.1",
        f"--port={port}",
        "--host-record=db.example.com,192.0.2.7",
        f"--txt-record=long.example.com,{TEXT},{TEXT},{TEXT}",
    ]


def check_dns(host, port):
    def dig(*arguments):
        return sh(["dig", f"@{host}", "-p", str(port), "+short", "+time=5", "+tries=1", *arguments])

    for transport in ("+notcp", "+tcp"):
        expect(dig(transport, "db.example.com", "A"), "192.0.2.7")
    for flags in (["+ignore", "+bufsize=1232"], ["+noedns"]):
        expect(dig(*flags, "long.example.com", "TXT").count(TEXT), 3)


#: By name: the server's command, the check, and whether it also needs the UDP port of the same number.
PROGRAMS = {
    "postgresql": (start_postgresql, check_postgresql, False),
    "redis": (start_redis, check_redis, False),
    "ssh": (start_ssh, check_ssh, False),
    "iperf3": (start_iperf3, check_iperf3, True),
    "dns": (start_dns, check_dns, True),
}
