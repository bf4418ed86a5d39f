//! Errors for malformed, unsupported or abandoned requests.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "missing_endpoint",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "Neither `x-piko-endpoint` nor `Host` names an endpoint, or the host is within a domain that a tenant once had.",
        hint: "Check that the load balancer preserves `Host`, and that the host is under one of `proxy.domains`. `piko explain URL` gives the reason.",
    },
    Entry {
        code: "invalid_endpoint",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The endpoint name is invalid.",
        hint: "Correct the name.",
    },
    Entry {
        code: "invalid_host",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The `Host` header is missing or invalid.",
        hint: "Fix the client.",
    },
    Entry {
        code: "body_too_large",
        statuses: &[413],
        owner: Owner::Client,
        meaning: "The request body exceeds the `max_body` of the endpoint, or of a plugin that reads it.",
        hint: "Send a smaller body, or raise `max_body`.",
    },
    Entry {
        code: "bad_request",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The request is not valid HTTP.",
        hint: "Fix the client.",
    },
    Entry {
        code: "underscore_header",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "A header name contains an underscore, and `proxy.http.underscore_headers` is `reject`.",
        hint: "Rename the header, or set the key to `drop` or `pass`.",
    },
    Entry {
        code: "path_outside_service",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The path contains `..`, and the listener serves only what is under a base path.",
        hint: "Normalize the path in the client, or remove the path from the listener's `addr`.",
    },
    Entry {
        code: "endpoint_not_tcp",
        statuses: &[400],
        owner: Owner::Service,
        meaning: "The client requested a TCP connection or a UDP flow, but the endpoint's agents serve another protocol.",
        hint: "Serve the endpoint with `piko agent tcp` or `udp`. Go Piko's agents get no TCP connections where those \
            would bypass an HTTP policy or plugin; for them, set `proxy.endpoints.NAME.protocol` to `tcp` or `any`.",
    },
    Entry {
        code: "endpoint_not_http",
        statuses: &[400],
        owner: Owner::Service,
        meaning: "The client sent an HTTP request, but the endpoint's agents serve only TCP or UDP.",
        hint: "Serve the endpoint with `piko agent http`. For Go Piko's agents, set \
            `proxy.endpoints.NAME.protocol` to `http` or `any`.",
    },
    Entry {
        code: "misdirected_request",
        statuses: &[421],
        owner: Owner::Client,
        meaning: "The host belongs to a TCP endpoint with `tls`, but the request came on a TLS connection for another \
            name. Browsers reuse a connection for every host that its certificate covers.",
        hint: "Browsers retry on a new connection by themselves. Other clients must send the host as the TLS server \
            name.",
    },
    Entry {
        code: "upgrade_with_body",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "A request for a WebSocket or a TCP connection has a body.",
        hint: "Fix the client. The bytes after the headers of such a request belong to the new protocol.",
    },
    Entry {
        code: "upgrade_body_too_large",
        statuses: &[413],
        owner: Owner::Client,
        meaning: "An upgrade request for a protocol other than WebSocket or TCP (such as `docker exec`) has a body \
            larger than 64 KiB.",
        hint: "Fix the client. Such a body normally holds a few hundred bytes of options.",
    },
    Entry {
        code: "upgrade_required",
        statuses: &[426],
        owner: Owner::Client,
        meaning: "A request for a TCP connection or a tunnel has no upgrade headers.",
        hint: "Check that the load balancer forwards `Upgrade` and `Connection`.",
    },
    Entry {
        code: "uri_too_long",
        statuses: &[414],
        owner: Owner::Client,
        meaning: "The request target is longer than a node accepts.",
        hint: "Move the data from the query string to the request body.",
    },
    Entry {
        code: "headers_too_large",
        statuses: &[431],
        owner: Owner::Client,
        meaning: "The request headers exceed `proxy.http.max_header_bytes` (at most 128 KiB), or there are more than \
            500 of them.",
        hint: "Send smaller cookies.",
    },
    Entry {
        code: "unsupported_transfer_coding",
        statuses: &[501],
        owner: Owner::Client,
        meaning: "The request uses a transfer coding other than `chunked`, such as `gzip, chunked`.",
        hint: "Use `Content-Encoding: gzip` instead.",
    },
    Entry {
        code: "connect_not_supported",
        statuses: &[501],
        owner: Owner::Client,
        meaning: "The request uses `CONNECT`, but a node is not a forward proxy.",
        hint: "Check whether the client is configured to use the node as its proxy.",
    },
    Entry {
        code: "unsupported_http_version",
        statuses: &[505],
        owner: Owner::Client,
        meaning: "The request line has an HTTP version other than 1.0 or 1.1.",
        hint: "Check the request line that the client sends.",
    },
    Entry {
        code: "request_timeout",
        statuses: &[408],
        owner: Owner::Client,
        meaning: "The client stopped sending the request body.",
        hint: "Check the client and `proxy.http.read_timeout`.",
    },
    Entry {
        code: "client_closed",
        statuses: &[499],
        owner: Owner::Nobody,
        meaning: "The client disconnected before the response was complete. This code appears only in logs and \
            metrics.",
        hint: "If many occur at once, check whether responses are slow.",
    },
    Entry {
        code: "client_stalled",
        statuses: &[499],
        owner: Owner::Nobody,
        meaning: "The client stopped reading the response. This code appears only in logs and metrics.",
        hint: "If many occur at once, check response times and `proxy.http.write_timeout`.",
    },
];
