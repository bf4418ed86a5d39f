//! Errors between an agent and its service.

use super::entry::{Entry, Owner};

pub(super) const ENTRIES: &[Entry] = &[
    Entry {
        code: "invalid_destination",
        statuses: &[400],
        owner: Owner::Client,
        meaning: "The destination is not a valid `HOST:PORT`, or the listener has `destinations` and the client named \
            none.",
        hint: "For TCP, use `piko forward tcp --to HOST:PORT` or `piko forward proxy`. For HTTP, use the host \
            `PORT--NAME`.",
    },
    Entry {
        code: "destination_not_allowed",
        statuses: &[403],
        owner: Owner::Client,
        meaning: "The destination is not in the listener's `destinations` or the endpoint's \
            `access.allow_destinations`, or the listener has a fixed `addr`.",
        hint: "`piko explain --to HOST:PORT` shows the node's decision, and the agent logs its own. Give a SOCKS \
            client `socks5h://`, so that it sends names instead of addresses.",
    },
    Entry {
        code: "destination_overloaded",
        statuses: &[503],
        owner: Owner::Service,
        meaning: "Too many connection attempts to this destination, or to all of the listener's, have been pending \
            for more than a second.",
        hint: "Check from the agent's host that the destination is up, and that no firewall drops its packets.",
    },
    Entry {
        code: "no_matching_rule",
        statuses: &[404],
        owner: Owner::Client,
        meaning: "The Kubernetes Ingress or Service does not name the host, or no rule matches the path.",
        hint: "Compare the request with the rules' `path` and `pathType`. A wildcard host matches one label.",
    },
    Entry {
        code: "no_backend",
        statuses: &[503],
        owner: Owner::Service,
        meaning: "The container, Service or Ingress is closed: it is invalid, in conflict or stale, or has no ready replica.",
        hint: "The agent's log and `piko doctor agent` give the reason. On Kubernetes, so does `kubectl describe`.",
    },
    Entry {
        code: "service_refused",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The connection to the service was refused, or its Unix socket does not exist.",
        hint: "Check that the service is running: run `ss -ltn` on the agent's host and compare the port with the \
            listener's `addr`. In a container, `localhost` is the container itself.",
    },
    Entry {
        code: "service_no_route",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The agent's host has no route to the service's address, or a firewall blocks it.",
        hint: "Run `ip route get ADDRESS` on the agent's host and check the firewall rules. For a Unix socket, \
            check its permissions.",
    },
    Entry {
        code: "service_dns",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The host name in the listener's `addr` does not resolve.",
        hint: "Run `getent hosts NAME` on the agent's host.",
    },
    Entry {
        code: "service_no_descriptors",
        statuses: &[503],
        owner: Owner::Service,
        meaning: "The agent reached its file descriptor limit and cannot connect to the service. The request is \
            retried on another agent of the endpoint, if there is one.",
        hint: "`piko doctor agent` shows the limit. Raise it with `LimitNOFILE=` in the systemd unit, or with \
            `ulimit -n`.",
    },
    Entry {
        code: "service_tls_untrusted",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The service's certificate has an untrusted issuer, has expired, or is for another name.",
        hint: "Run `openssl s_client -connect HOST:PORT` on the agent's host, and check the listener's \
            `tls.root_cas` and `tls.server_name`. The agent logs the reason at debug level.",
    },
    Entry {
        code: "service_tls_failed",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The TLS handshake failed for a reason other than the service's certificate: there is no common \
            protocol version, the service requires a client certificate or a server name (SNI), or it closed the connection.",
        hint: "Check the service's log, and the listener's `tls.server_name`, `tls.cert` and `tls.key`.",
    },
    Entry {
        code: "loop_detected",
        statuses: &[508],
        owner: Owner::Service,
        meaning: "The request keeps returning to a proxy port: its `CDN-Loop` header names Piko ten times. The client \
            finds this code only in the body, because the earlier passes take the response for their service's.",
        hint: "Point the listener at the service's own port. The proxy port of a node is 8000 by default.",
    },
    Entry {
        code: "service_speaks_no_tls",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The listener's `addr` uses `https://`, but the service responded without TLS.",
        hint: "Use `http://`, or the service's TLS port.",
    },
    Entry {
        code: "service_speaks_tls",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The listener's `addr` uses `http://`, but the service responded with TLS. Some services respond \
            with 400 instead. If the service just closes the connection, the agent detects TLS with a probe, \
            at most once a minute.",
        hint: "Use `https://`.",
    },
    Entry {
        code: "service_speaks_http2",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The listener's `addr` uses `http://`, but the service responded with HTTP/2, as gRPC services do.",
        hint: "Use `h2c://`.",
    },
    Entry {
        code: "service_speaks_no_http2",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The listener's `addr` uses `h2c://`, but the service does not support HTTP/2. The agent detects \
            this with a probe, at most once a minute.",
        hint: "Use `http://`.",
    },
    Entry {
        code: "service_timeout",
        statuses: &[504],
        owner: Owner::Service,
        meaning: "The agent could not connect within 10 s, or received no response headers within the listener's \
            `timeout`.",
        hint: "Check whether the service is overloaded or blocked. If you raise `timeout`, keep the nodes' \
            `proxy.timeout` above it.",
    },
    Entry {
        code: "service_closed",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The service closed the connection before it had sent complete response headers.",
        hint: "Check the service's log for a crash or a recycled worker. Check that the port serves HTTP without \
            TLS, and that the service's keep-alive timeout is longer than `http_client.idle_conn_timeout` (1.5 \
            s by default).",
    },
    Entry {
        code: "service_broke_off",
        statuses: &[],
        owner: Owner::Service,
        meaning: "The service closed the connection in the middle of the response body. This code appears only in \
            the agent's log and inspector. The client gets the original status and a truncated body, and the \
            node reports `upstream_broke_off`.",
        hint: "Check the service's log for a crash, a recycled worker or a timeout in the service.",
    },
    Entry {
        code: "service_bad_response",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The response is not HTTP/1.1 (for example `ICY 200 OK`, or another protocol's greeting), has two \
            lengths, or uses a transfer coding other than `chunked`. After a malformed chunk, such as one with \
            bare LF line endings, the client gets the original status and a truncated body \
            (`upstream_broke_off`). Lines that are not headers are tolerated, and so is `Transfer-Encoding: \
            identity` together with a length.",
        hint: "Check the port. The agent logs the reason at debug level.",
    },
    Entry {
        code: "service_headers_too_large",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The response headers exceed 128 KiB.",
        hint: "Make the service send fewer or smaller cookies.",
    },
    Entry {
        code: "service_unasked_upgrade",
        statuses: &[502],
        owner: Owner::Service,
        meaning: "The service responded with 101 to a request that did not ask for an upgrade.",
        hint: "Fix the service.",
    },
    Entry {
        code: "service_connection_auth",
        statuses: &[501],
        owner: Owner::Service,
        meaning: "The service uses multi-step, connection-based authentication (NTLM), and the client's connection \
            cannot be identified. Over HTTP/2 the stream is reset with `HTTP_1_1_REQUIRED` instead, and \
            browsers retry over HTTP/1.1.",
        hint: "Clients must use HTTP/1.1 all the way to the node; see `docs/reference/http-behavior.md`. \
            Alternatively, offer Kerberos, Basic or token authentication.",
    },
];
