"""A plugin for tests/plugins/templates that uses every hook and import. The probes of all languages behave alike."""

import hmac
import json
import random
import re
import time
import uuid

import piko
from piko import cache, kv, log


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


PROBES = {f"/{probe.__name__}": probe for probe in (library, throw, request, node, store, fetch)} | {
    "/time": lambda _: int(time.time()),
    "/random": lambda _: [random.random(), str(uuid.uuid4())],
    "/print": lambda _: print("probe output"),
}


@piko.register
class Probe(piko.Plugin):
    def on_request(self, request):
        if probe := PROBES.get(request.path):
            return piko.Response(200, json.dumps(probe(request)))
        request.set_state("path", request.path)
        if request.path == "/upload":
            return piko.READ_BODY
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
        request.set_body(body.upper())

    def on_response(self, request, response):
        path = request.state("path")
        if path == b"/edit":
            response.set_status(response.status + 1)
            response.set_header("x-late", f"{response.endpoint} {response.header('x-service')}")
            response.remove_header("x-service")
        return {b"/download": piko.READ_BODY, b"/observe": piko.OBSERVE_BODY}.get(path)

    def on_response_body(self, request, response, body):
        response.set_body(f"{json.dumps(bool(body))} replaced")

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
