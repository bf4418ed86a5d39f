"""The conformance plugin. It behaves the same in every language."""

import json

import piko

kept = []


def store(request, chunk):
    request.set_state("chunk", chunk.data)
    return chunk.data


def keep(_, chunk):
    kept.append(chunk.data)
    return chunk.data


def describe(_, event):
    data, name = event.data, event.field("id")
    if data is not None:
        event.set_data(f"{name}\r[{data}]" if name else f"[{data}]")
    return event


def acknowledge(transform):
    return lambda request, chunk: transform(request, chunk) + b"\0"


@piko.register
class Conformance(piko.Plugin):
    def on_request(self, request):
        # begin since 0.4.0
        if attempts := request.state("attempts"):
            signature = piko.crypto.sign("EdDSA", piko.secret("key"), request.cookie("b") or "")
            request.append_header("x-attempt", f"{attempts.decode()} {signature.hex()}")
        # end since 0.4.0
        return piko.READ_BODY if request.method == "POST" else None

    def on_request_body(self, request, body):
        json.loads(body)
        return piko.Response(200, body)

    def on_response(self, request, response):
        match request.header("x-transform"):
            case "same":
                response.transform_body(lambda _, chunk: chunk.data)
            case "guide":
                response.transform_body(lambda _, chunk: chunk.data.upper())
            case "store":
                response.transform_body(store)
            case "keep":
                response.transform_body(keep)
            # begin since 0.4.0
            case "retry" | "retry-without-body" as mode:
                try:
                    request.retry(with_body=mode == "retry")
                    request.set_state("attempts", (request.state("attempts") or b"") + b"i")
                except piko.Error as error:
                    response.set_header("x-retry", error.code)
            case "lines":
                response.transform_body(acknowledge(piko.lines(lambda _, line: f"[{line.decode()}]")))
            case "events":
                response.transform_body(acknowledge(piko.events(describe)))
            # end since 0.4.0
