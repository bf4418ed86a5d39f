"""The jobs. Each runs once per language, in an empty directory."""

import contextlib
import gzip
import json
import re
import select
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import PIKO, ROOT, equal
from testkit import wait_for

from .client import ABORTED, start
from .components import LANGUAGES, RELEASE, component, probe, sdk_files
from .services import BLOCK, EVENT, nginx

JOBS = {}
MIB = 1 << 20
# More than the default `max_waiting` and its reserve.
FLOOD = 1300
# RFC 8032, section 7.1, test 2, which signs "r".
ED25519_KEY = {
    "kty": "OKP",
    "crv": "Ed25519",
    "d": "TM0Imyj_ltqdtsNG7BFOD1uKMZ81q6Yk2oz27U-4pvs",
    "x": "PUAXw-hDiVqStwqnTRt-vJyYLM8uxJaMwM1V8Sr0Zgw",
}
ED25519_SIGNATURE = (
    "92a009a9f0d4cab8720e820b5f642540a2b27b5416503f8fb3762223ebdb69da"
    "085ac1e43e15996e458f3613d0f11d8c387b2eaeb4302aeeb00d291612bb0c00"
)


def job(function):
    JOBS[function.__name__.replace("_", "-")] = function
    return function


def check_constant_memory(client, steps, count):
    """Compare the instance's memory early and late in one body, before the node can replace it."""
    early, late = (client.metric("memory_bytes") / MIB for i, _ in enumerate(steps) if i in (count // 3, count * 0.8))
    summary = f"{early:.1f} MiB, then {late:.1f} MiB"
    # Go's heap grows in steps of up to 4 MiB.
    assert 0 < late <= min(early + 5, 48), summary
    return summary


def check_download(lang, transform, size, expected):
    count = size // len(BLOCK)
    with start(component(lang)) as client, client.get(f"/blocks/{count}", transform) as response:
        steps = (equal(response.read(len(expected)), expected) for _ in range(count))
        summary = check_constant_memory(client, steps, count)
        equal(response.read(), b"")
        return summary


def check_framing(client, transform, text, expected):
    data = text.encode()
    for chunks in ([data], [bytes([byte]) for byte in data], *([data[:at], data[at:]] for at in range(1, len(data)))):
        equal((b"".join(client.converse(transform, chunks)).decode(), chunks), (expected, chunks))


def check_held_limit(client, transform, chunk, unit):
    with contextlib.suppress(*ABORTED):
        list(client.converse(transform, [chunk] * (MIB // len(chunk) + 2)))
        raise AssertionError(f"{unit} of over 1 MiB passed")
    client.node.logs(f"{unit} exceeds 1 MiB")


@job
def scaffold(lang):
    """`piko plugin new` copies the SDK that the other jobs test."""
    subprocess.check_output([PIKO, "plugin", "new", "hello", "--lang", lang])
    for name, contents in sdk_files(lang).items():
        assert Path("hello", name).read_bytes() == contents, f"{name} differs: rebuild piko"


@job
def guide(lang):
    """The guide's transform, in front of NGINX with gzip and ranges."""
    section = (ROOT / "docs/guides/write-a-plugin.md").read_text().partition("### Rewrite a body as it streams")[2]
    code = re.search(rf"(?s)```{LANGUAGES[lang].name}\n(.*?)```", section)[1]
    assert "".join(code.split()) in "".join(probe(lang).split()), "the probe differs from the guide"
    compressed, partial = {"accept-encoding": "gzip"}, {"range": "bytes=100-"}
    with nginx() as port, start(component(lang), port) as client:
        for headers, proof in (({}, "etag"), (compressed, "content-encoding"), (partial, "content-range")):
            with client.get("/", "none", headers, port=port) as direct:
                assert direct.headers[proof], f"NGINX ignores {headers}"
            with client.get("/", "guide", headers) as response:
                body = response.read()
            body = gzip.decompress(body) if response.headers["content-encoding"] == "gzip" else body
            equal((headers, response.status, body), (headers, 200, BLOCK.upper()))


@job
def lines(lang):
    """Transforms by line, with a chunk boundary at every byte."""
    with start(component(lang)) as client:
        check_framing(client, "lines", "é😀\n\nb\r\nc\rd", "[é😀\n][\n][b\r\n][c\rd]")
        check_framing(client, "lines", "a\n", "[a\n]")
        equal(b"".join(client.converse("lines", [b"a" * 1000] * 200)), b"[%b]" % (b"a" * 200_000))
        with client.get("/blocks/100", "lines") as response:
            equal(response.read().replace(b"\0", b""), b"[%b][\n]" % EVENT[:-1] * 20_000)
        check_held_limit(client, "lines", b"a" * 1000, "a line")


@job
def events(lang):
    """Transforms by server-sent event, with every line ending and a chunk boundary at every byte."""
    text = "\ufeffdata: é😀\nid: 1\ndata\ndata:  b:c\nid:2\n\n: ping\ndatas: x\n\n\ndata:last"
    expected = "id: 1\nid:2\ndata: 2\ndata: [é😀\ndata: \ndata:  b:c]\n\n: ping\ndatas: x\n\n\ndata: [last]\n"
    with start(component(lang)) as client:
        for ending in ("\n", "\r\n", "\r"):
            check_framing(client, "events", text.replace("\n", ending), expected)
            equal(list(client.converse("events", [f":no delay{ending * 2}".encode()])), [b":no delay\n\n", b""])
        check_framing(client, "events", ":a\r\n\nid:1\ndata: b\n\r", ":a\n\nid:1\ndata: 1\ndata: [b]\n\n")
        with client.get("/blocks/100", "events") as response:
            equal(response.read().replace(b"\0", b""), b"data: [%b]\n\n" % EVENT[6:-2] * 20_000)
        check_held_limit(client, "events", b"a" * 999 + b"\n", "a server-sent event")


@job
def retries(lang: str) -> None:
    """Retries until the node refuses. Each attempt starts from the client's request, and signs one of its cookies."""
    with start(component(lang), secrets={"key": {"value": json.dumps(ED25519_KEY)}}) as client:

        def put(mode: str, body: bytes) -> tuple[str, list[tuple[list[str] | None, bytes]]]:
            client.service.attempts.clear()
            # Two fields, because names are case-insensitive.
            cookies = {"cookie": "ab=1; b; xb=2", "Cookie": "a=b=3;b=r; b=4"}
            with client.connect() as connection:
                connection.request("PUT", "/", body, {"x-piko-endpoint": "app", "x-transform": mode, **cookies})
                return connection.getresponse().headers["x-retry"], client.service.attempts

        signed = [[f"{'i' * count} {ED25519_SIGNATURE}"] for count in range(1, 5)]
        equal(put("retry", b"small"), ("forbidden", [(header, b"small") for header in [None, *signed]]))
        equal(put("retry", BLOCK), ("too-large", [(None, BLOCK)]))
        equal(put("retry-without-body", BLOCK), ("forbidden", [(None, BLOCK), *((header, b"") for header in signed)]))


@job
def pass_through(lang):
    """1 GB through a pass-through transform, in constant memory."""
    return check_download(lang, "same", 1_000_000_000, BLOCK)


@job
def text(lang):
    """200 MB through a text transform, in constant memory."""
    return check_download(lang, "guide", 200_000_000, BLOCK.upper())


@job
def arguments(lang):
    """200 MB in arguments to the node, in constant memory."""
    return check_download(lang, "store", 200_000_000, BLOCK)


@job
def small_chunks(lang):
    """One stream of 50,000 events, each in its own call, in constant memory."""
    with start(component(lang)) as client:
        return check_constant_memory(client, client.converse("events", [EVENT] * 50_000), 50_000)


@job
def requests(lang):
    """50,000 requests with 60 kB bodies."""
    with start(component(lang)) as client, ThreadPoolExecutor(2) as threads:
        failures = sum(threads.map(client.post, [25_000] * 2))
        assert not failures, f"{failures} requests failed, the last with {client.last_failure}"


@job
def garbage(lang):
    """The garbage of one client's large bodies fails no later request. Only this job raises limits, but not memory."""

    def rows(count):
        return json.dumps([{"a": i, "b": f"n{i}"} for i in range(count)]).encode()

    with start(component(lang), max_body="4MiB", timeout="100ms") as client:
        for count in (45_000, 60_000):
            client.post(1, rows(count))
            equal(client.post(30, rows(5000)), 0)


@job
def exhausted_memory(lang):
    """One client exhausts an instance's memory, and no request of another fails."""
    with start(component(lang)) as client:
        with contextlib.suppress(*ABORTED), client.get("/blocks/1000", "keep") as response:
            response.read()
            raise AssertionError("the plugin kept 100 MB")
        client.check_ordinary_requests()
        equal(client.metric(r'failures_total\S*"memory"'), 1)


@job
def stalled_uploads(lang):
    """One client stalls uploads, and no request of another fails."""
    # The node reads a short body of known length before it calls a plugin that may retry and transform, so only
    # chunked uploads reach the plugin with every SDK.
    framings = [({"content-length": "60000"}, b"{", 0), ({"transfer-encoding": "chunked"}, b"1\r\n{\r\n", 50)]
    for framing, first_bytes, calls_per_batch in framings:
        with start(component(lang)) as client, contextlib.ExitStack() as held:
            # In batches, so that the uploads wait for their bodies and not for an instance.
            for _ in range(FLOOD // 50):
                calls = client.metric("calls_total") + calls_per_batch
                for _ in range(50):
                    connection = held.enter_context(client.connect())
                    connection.request("POST", "/", first_bytes, {"x-piko-endpoint": "app", **framing})
                wait_for("the uploads", lambda client=client, calls=calls: client.metric("calls_total") >= calls)
                equal(client.post(1, source="127.0.0.2"), 0)
            client.check_ordinary_requests()
            responses = select.poll()
            responses.register(connection.sock, select.POLLIN)
            assert not responses.poll(0), "the last upload did not stall"


@job
def held_streams(lang):
    """One client holds quiet streams, and no request of another fails."""
    with start(component(lang)) as client, contextlib.ExitStack() as held:
        statuses = [held.enter_context(client.get("/quiet", "same")).status for _ in range(FLOOD)]
        equal(statuses[:50], [200] * 50)
        # As many as a browser opens.
        equal([held.enter_context(client.get("/quiet", "same")).status for _ in range(6)], [200] * 6)
        client.check_ordinary_requests()


@job
def released(lang):
    """A component of the 0.4.0 SDK runs, and its leaks fail no other client's request."""
    with start(component(lang, RELEASE)) as client:
        client.check_ordinary_requests()
        # Some leave an instance nearly full, and some exhaust it.
        for blocks in (100, 450, 1000):
            with contextlib.suppress(*ABORTED), client.get(f"/blocks/{blocks}", "guide") as response:
                response.read()
            client.check_ordinary_requests(500)
