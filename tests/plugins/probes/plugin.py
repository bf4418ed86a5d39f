"""A plugin for tests/plugins/templates that uses every hook and import. The probes of all languages behave alike."""

import base64
import collections
import datetime
import hashlib
import hmac
import json
import random
import re
import time
import uuid
import zoneinfo

import jwt
import piko
from piko import cache, crypto, kv, log


def code(call):
    try:
        call()
    except piko.Error as error:
        return error.code


def library(_):
    digest = hmac.new(piko.secret("key"), b"alice", "sha256").hexdigest()
    return [json.loads('{"sub": "alice"}')["sub"], bool(re.fullmatch("[0-9a-f]{64}", digest))]


def throw(_):
    raise ValueError("probe error")


def request(r):
    values = [r.method, r.path_with_query, r.authority, r.scheme, r.client_ip, r.protocol, r.endpoint, r.header("X-A")]
    values += [r.header_all("x-a"), "x-a" in dict(r.headers())]
    values += [not (r.tenant or r.sni or r.claims or r.client_certificate)]
    return [*values, code(lambda: r.set_header("host", "a")) == "forbidden"]


def node(_):
    piko.add_metric("probed", 2)
    file = piko.read_file("data")
    return [len(piko.secret("key")), len(file), file[-3:].decode(), piko.endpoints("ap"), piko.upstreams("app")]


def store(_):
    cache.set("a", "cached", 60)
    kv.set("a", "stored")
    values = [cache.get("a").decode(), kv.get("a").decode(), kv.set_if_absent("a", "b"), kv.set_if_absent("b", "b", 60)]
    values.append(code(lambda: kv.increment("a")) == "not-a-counter")
    cache.delete("a")
    kv.delete("a")
    count = kv.count("c", 3, 60)
    return [*values, not cache.get("a") and not kv.get("a"), kv.increment("n", -2), count.value, count.reset <= 60]


def fetch(_):
    piko.fetch_detached("users", "/detached")
    response = piko.fetch("users", "/echo", method="POST", headers={"x-a": "b"}, body="ping")
    is_unknown = code(lambda: piko.fetch("none")) == "unknown-backend"
    return [response.status, response.header("X-Service"), response.json(), is_unknown]


def sleep(_):
    start = time.monotonic()
    time.sleep(1.2)
    return time.monotonic() - start >= 1.2


def digests(_):
    tag = crypto.hmac("SHA-256", "key", "data")
    values = [crypto.digest("SHA-256", "data").hex(), tag.hex()]
    values += [crypto.verify_hmac("SHA-256", "key", data, tag) for data in ("data", "")]
    return [*values, code(lambda: crypto.digest("MD4", "data")) == "unsupported-algorithm"]


def signature(r):
    case = json.loads(r.header("x-case"))
    data, _, encoded = case["token"].rpartition(".")
    try:
        return crypto.verify(case["alg"], case["spki"], data, base64.urlsafe_b64decode(encoded + "=="))
    except piko.Error as error:
        return error.code


def pyjwt(r):
    case = json.loads(r.header("x-case"))
    try:
        return jwt.decode(case["token"], case[r.header("x-way")], algorithms=[case["alg"]])["sub"]
    except jwt.PyJWTError as error:
        return type(error).__name__


def sign(r: piko.Request) -> str:
    case = json.loads(r.header("x-case"))
    try:
        return jwt.encode({"sub": "alice"}, case[r.header("x-way")], case["alg"])
    except jwt.InvalidKeyError:
        return "refused"


def cipher(r):
    case = json.loads(r.header("x-case"))
    key, nonce, aad, data = (base64.b64decode(case[name]) for name in ("key", "nonce", "aad", "data"))
    try:
        output = getattr(crypto, r.header("x-way"))(case["alg"], key, nonce, data, aad=aad)
    except piko.Error as error:
        return error.code
    return "not-authentic" if output is None else base64.b64encode(output).decode()


def stdlib(r):
    """Functions that import a module or read a file on first use, or that need OpenSSL."""
    calls = {
        "strptime": lambda: datetime.datetime.strptime("2 Jan 2026", "%d %b %Y").isoformat(),
        "bom": lambda: json.loads(b"\xef\xbb\xbf1"),
        "codecs": lambda: ["\xe4".encode(name).hex() for name in ("idna", "cp1252", "utf-8-sig", "utf-16-le")],
        "counter": lambda: collections.Counter("abb").most_common(1),
        "zone": lambda: datetime.datetime.fromtimestamp(0, zoneinfo.ZoneInfo("Asia/Tokyo")).hour,
        "pbkdf2": lambda: hashlib.pbkdf2_hmac("sha256", b"password", b"salt", 10, 40).hex(),
        "hs256": lambda: jwt.decode(jwt.encode({"sub": "alice"}, "k" * 32), "k" * 32, algorithms=["HS256"]),
    }
    return calls[r.header("x-way")]()


class Upper:
    """Holds back the last byte of each chunk, and reports the size of the body in a trailer."""

    held, size = b"", 0

    def __call__(self, request, chunk):
        self.size += len(chunk.data)
        data = (self.held + chunk.data).upper()
        if request.path == "/finish":
            chunk.finish()
            return "finished"
        if request.path == "/abort":
            raise ValueError("probe aborts")
        if chunk.end:
            chunk.set_trailer("x-size", f"{self.size} {len(chunk.trailers())}")
            chunk.remove_trailer("x-old")
            return data
        self.held = data[-1:]
        return data[:-1]


NAMED = (library, throw, request, node, store, fetch, sleep, signature, sign, cipher, pyjwt, stdlib)
PROBES = {f"/{probe.__name__}": probe for probe in NAMED} | {
    "/crypto": digests,
    "/token": lambda r: r.token or "",
    "/upstream-ids": lambda r: piko.upstream_ids(r.endpoint),
    "/time": lambda _: int(time.time()),
    "/random": lambda _: [random.random(), str(uuid.uuid4())],
    "/print": lambda _: print("probe output"),
}


@piko.register
class Probe(piko.Plugin):
    authenticate_replaces_request = True

    def on_authenticate(self, request):
        request.set_header("x-a", "authenticated")
        results = {
            "allow": piko.AllowAs({"sub": "ada", "groups": ["staff", "ops"]}),
            "challenge": piko.Skip("Probe"),
            "deny": piko.Response(402, "denied", {"x-reason": "probe"}),
            "invalid": piko.ALLOW,
        }
        return results.get(request.header("x-way"), piko.Skip())

    def on_request(self, request):
        if probe := PROBES.get(request.path):
            return piko.Response(200, json.dumps(probe(request)))
        request.set_state("path", request.path)
        if request.path == "/upstream":
            is_strict = request.header("x-way") == "strict"
            if error := code(lambda: request.set_upstream(request.header("x-upstream"), strict=is_strict)):
                return piko.Response(400, error)
        if request.path == "/upload":
            return piko.READ_BODY
        if request.path == "/upload-start":
            return request.read_start_of_body()
        if request.path == "/upload-stream":
            request.transform_body(Upper())
        if request.path == "/edit":
            request.set_method("PUT")
            request.set_path_with_query("/edited?a=b")
            request.set_endpoint("missing")
            request.set_fallbacks(["gone", "app"])
            request.set_header("x-a", "one")
            request.append_header("x-a", "two")
            request.set_response_header("x-early", "one")
            request.append_response_header("x-early", "two")
            request.set_log_field("probe", "field-value")

    def on_request_body(self, request, body):
        request.set_body(f"{len(body)}," if request.is_body_partial else body.upper())

    def on_response(self, request, response):
        path = request.state("path")
        if path == b"/upstream":
            response.set_header("x-upstream", response.upstream)
        if path == b"/download-start":
            return response.read_start_of_body()
        if path in (b"/download-stream", b"/finish", b"/abort"):
            response.transform_body(Upper())
        if path == b"/edit":
            response.set_status(response.status + 1)
            response.set_header("x-late", f"{response.endpoint} {response.header('x-service')}")
            response.remove_header("x-service")
        return {b"/download": piko.READ_BODY, b"/observe": piko.OBSERVE_BODY}.get(path)

    def on_response_body(self, request, response, body):
        response.set_body(f"{len(body)}," if response.is_body_partial else f"{json.dumps(bool(body))} replaced")

    def on_local_response(self, request, response, body):
        if request.path == "/local":
            response.set_body(f"{response.error_code} {json.dumps(bool(body))}")

    def on_response_chunk(self, request, chunk, end):
        if end:
            log.info(f"observed {request.path}")

    def on_complete(self, request, completion):
        if request.path == "/upload":
            log.info(f"completed {completion.status} {completion.bytes_in}")

    def on_listen(self, listener):
        log.info(f"listener {listener.endpoint} {listener.protocol} {listener.agent_ip}")
        return piko.Deny("probe denies") if listener.endpoint == "denied" else piko.ALLOW

    def on_connect(self, connection):
        return piko.Deny(f"probe denies {connection.protocol}")

    def on_tick(self):
        log.info("ticked")

    def on_unload(self):
        log.info("probe unloaded")
