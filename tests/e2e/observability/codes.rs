//! Error codes end to end: the client's response, the node's access log and metrics, and for service errors the agent's
//! log.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use piko_test_support::client::raw;
use piko_test_support::program::{Node, Program, agent};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::piko;

/// Codes that need a special setup, and the tests that cover them.
const ELSEWHERE: &[(&str, &[&str])] = &[
    (
        "access/auth.rs, access/tenants.rs",
        &["expired_token", "unknown_tenant", "endpoint_not_permitted", "keys_unavailable"],
    ),
    (
        "agent/services.rs and the agent's tests",
        &["service_no_route", "service_no_descriptors", "service_tls_untrusted", "service_connection_auth"],
    ),
    ("access/methods.rs", &["unauthenticated", "access_denied", "auth_service_unavailable"]),
    ("access/login.rs", &["login_failed", "identity_provider_unavailable"]),
    ("policies/limits.rs, policies/routes.rs", &["rate_limited", "store_unavailable", "ambiguous_path"]),
    ("agent/destinations.rs", &["destination_not_allowed", "destination_overloaded", "invalid_destination"]),
    ("tests/kubernetes, and the agent's tests", &["no_matching_rule", "no_backend"]),
    ("certificates/sni.rs", &["misdirected_request"]),
    ("access/revocation.rs", &["revoked_token"]),
    ("not tested: it takes 40,000 revocations", &["too_many_revocations"]),
    ("agent/cli.rs", &["login_required"]),
    ("plugins/faults.rs", &["plugin_failed"]),
    ("plugins/limits.rs, plugins/contract/", &["plugin_backend_failed", "body_too_large"]),
    (
        "limits/overload.rs, cluster/shutdown.rs",
        &["overloaded", "endpoint_overloaded", "tunnel_overloaded", "draining"],
    ),
    (
        "cluster/membership.rs, proxy/truncation.rs",
        &["node_unreachable", "upstream_unreachable", "upstream_broke_off"],
    ),
    (
        "proxy/requests.rs, proxy/forwarding.rs",
        &["upgrade_body_too_large", "client_stalled", "upstream_timeout"],
    ),
    (
        "limits/connection_limits.rs: there is no request to log",
        &["too_many_connections", "too_many_connections_of_address"],
    ),
    ("admin/status.rs", &["unknown_host", "no_link", "node_timeout", "stuck"]),
    (
        "admin/commands.rs",
        &["open_links", "no_other_node", "no_such_tunnel", "starting", "not_forwarded", "bad_query"],
    ),
    ("certificates/acme_renewal.rs", &["no_such_certificate"]),
    (
        "dynamic/",
        &[
            "policy_unavailable",
            "config_read_only",
            "defined_in_file",
            "no_such_entry",
            "precondition_failed",
            "document_too_large",
        ],
    ),
    ("admin/auth.rs", &["insufficient_scope"]),
    ("cluster/reload.rs", &["open_port", "configuration_refused"]),
    (
        "not tested: only a bug causes them",
        &["internal", "upstream_bad_response", "upstream_unasked_upgrade"],
    ),
];

/// A raw request and the error it must produce.
struct Case {
    code: &'static str,
    status: u16,
    request: String,
}

/// A request with these header lines.
fn case(code: &'static str, status: u16, line: &str, headers: &[&str]) -> Case {
    let mut request = format!("{line}\r\n");
    for header in headers {
        request += &format!("{header}\r\n");
    }
    Case { code, status, request: request + "connection: close\r\n\r\n" }
}

/// A request to the endpoint that is named after the code it produces.
fn endpoint_case(code: &'static str, status: u16) -> Case {
    let endpoint = format!("x-piko-endpoint: {}", code.replace('_', "-"));
    case(code, status, "GET / HTTP/1.1", &["host: x.example", &endpoint])
}

/// Starts a service that reads once, writes these bytes and closes the connection.
async fn scripted(response: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut head = [0; 4096];
                let _ = stream.read(&mut head).await;
                let _ = stream.write_all(response).await;
            });
        }
    });
    addr
}

/// The lines of an access log whose request failed with `code`.
fn failed(log: &str, code: &str) -> Vec<Value> {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["message"] == "request" && line["error"] == code).collect()
}

/// Asserts that the node's access log and metrics report the code.
async fn operator_sees(node: &Node, code: &str, status: u16) {
    let line = eventually(&format!("the access log shows {code}"), || async {
        failed(&node.program.log(), code).pop()
    })
    .await;
    assert_eq!(line["status"], status, "{line}");
    let counted = node.metric(&format!("piko_proxy_errors_total{{code=\"{code}\"}}")).await;
    assert!(counted >= 1.0, "{code} is not counted");
}

async fn seen_at_both_ends(node: &Node, agent: Option<&Program>, case: &Case) {
    let Case { code, status, request } = case;
    let response = raw(node.proxy, request.as_bytes()).await.unwrap();
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{code}: {response}");
    assert!(response.contains(&format!("x-piko-error: {code}\r\n")), "{code}: {response}");
    assert!(response.contains(&format!("\"code\":\"{code}\"")), "{code}: {response}");
    operator_sees(node, code, *status).await;
    let Some(agent) = agent else { return };
    eventually(&format!("the agent's access log shows {code}"), || async {
        failed(&agent.log(), code).pop().filter(|line| line["status"] == *status)
    })
    .await;
    if code.starts_with("service_") {
        let code_field = format!("\"code\":\"{code}\"");
        assert!(
            agent.log().lines().any(|line| line.contains("\"WARN\"") && line.contains(&code_field)),
            "{code}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_code_is_seen_at_both_ends() {
    let node = Node::start(
        piko(),
        &[],
        &[
            "--proxy.http.underscore-headers=reject",
            "--proxy.http.read-timeout=500ms",
            "--proxy.endpoint-grace=0s",
        ],
    );
    node.ready().await;
    let service = Service::start("one").await;
    let services = [
        format!("service-refused/{}", free_addr()),
        "service-dns/http://nobody.invalid:80".to_owned(),
        format!("service-speaks-no-tls/https://{}", service.addr),
        format!("service-speaks-tls/{}", scripted(b"\x15\x03\x01\x00\x02\x02\x46").await),
        format!("service-speaks-http2/{}", scripted(b"\0\0\0\x04\0\0\0\0\0").await),
        format!("service-speaks-no-http2/h2c://{}", service.addr),
        format!("service-tls-failed/https://{}", scripted(b"").await),
        format!("service-closed/{}", scripted(b"").await),
        format!("service-bad-response/{}", scripted(b"ICY 200 OK\r\n\r\n").await),
        format!(
            "service-unasked-upgrade/{}",
            scripted(b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n").await
        ),
        format!("service-broke-off/{}", scripted(b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf").await),
        format!("path-outside-service/http://{}/base", service.addr),
        format!("one/{}", service.addr),
    ];
    let agents = agent(piko(), node.upstream, &services.join(","), &["--timeout=2s"]);
    let bytes = free_addr().to_string();
    let url = format!("--connect.url=http://{}", node.upstream);
    let tcp = ["agent", "tcp", "bytes", &bytes, &url].map(str::to_owned);
    let tcp = Program::start(piko(), &tcp);
    node.routes("one", 200).await;
    node.routes("bytes", 400).await;

    let host = "host: x.example";
    let one = "x-piko-endpoint: one";
    let large = format!("x-large: {}", "x".repeat(130 << 10));
    let long = format!("GET /{} HTTP/1.1", "x".repeat(100 << 10));
    let node_cases = [
        case("missing_endpoint", 400, "GET / HTTP/1.1", &["host: 127.0.0.1"]),
        case("invalid_endpoint", 400, "GET / HTTP/1.1", &[host, "x-piko-endpoint: a b"]),
        case("invalid_host", 400, "GET / HTTP/1.1", &["host: a b"]),
        case("bad_request", 400, "GET / HTTP/1.1", &[host, one, "content-length: two"]),
        case("uri_too_long", 414, &long, &[host, one]),
        case("headers_too_large", 431, "GET / HTTP/1.1", &[host, one, &large]),
        case("connect_not_supported", 501, "CONNECT x.example:443 HTTP/1.1", &[host]),
        case("unsupported_http_version", 505, "GET / HTTP/1.7", &[host, one]),
        case(
            "loop_detected",
            508,
            "GET / HTTP/1.1",
            &[host, one, "cdn-loop: piko, piko, piko, piko, piko, piko, piko, piko, piko, piko"],
        ),
        case("underscore_header", 400, "GET / HTTP/1.1", &[host, one, "x_tenant: a"]),
        case(
            "unsupported_transfer_coding",
            501,
            "POST / HTTP/1.1",
            &[host, one, "transfer-encoding: gzip, chunked"],
        ),
        case("request_timeout", 408, "POST / HTTP/1.1", &[host, one, "content-length: 10"]),
        case("endpoint_not_http", 400, "GET / HTTP/1.1", &[host, "x-piko-endpoint: bytes"]),
        endpoint_case("endpoint_unknown", 502),
    ];
    let agent_cases = [
        endpoint_case("service_refused", 502),
        endpoint_case("service_dns", 502),
        endpoint_case("service_speaks_no_tls", 502),
        endpoint_case("service_speaks_tls", 502),
        endpoint_case("service_speaks_http2", 502),
        endpoint_case("service_speaks_no_http2", 502),
        endpoint_case("service_tls_failed", 502),
        endpoint_case("service_closed", 502),
        endpoint_case("service_bad_response", 502),
        endpoint_case("service_unasked_upgrade", 502),
        case("service_timeout", 504, "GET /hold HTTP/1.1", &[host, one]),
        case("service_headers_too_large", 502, "GET /huge-headers HTTP/1.1", &[host, one]),
        case(
            "path_outside_service",
            400,
            "GET /../x HTTP/1.1",
            &[host, "x-piko-endpoint: path-outside-service"],
        ),
    ];
    let upgrades = [
        (
            "upgrade_with_body",
            400,
            "GET / HTTP/1.1",
            "content-length: 3\r\nupgrade: websocket\r\nconnection: upgrade",
        ),
        ("upgrade_required", 426, "GET /_piko/v1/tcp/bytes HTTP/1.1", "x-nothing: 1"),
        (
            "endpoint_not_tcp",
            400,
            "GET /_piko/v1/tcp/one HTTP/1.1",
            "upgrade: piko-tcp\r\nconnection: upgrade",
        ),
    ];
    let upgrades = upgrades.map(|(code, status, line, headers)| {
        let request = format!("{line}\r\n{host}\r\n{one}\r\n{headers}\r\n\r\n");
        Case { code, status, request: if code == "upgrade_with_body" { request + "abc" } else { request } }
    });
    for case in node_cases.iter().chain(&upgrades) {
        seen_at_both_ends(&node, None, case).await;
    }
    for case in &agent_cases {
        seen_at_both_ends(&node, Some(&agents), case).await;
    }

    // A client that disconnects gets no response.
    let mut client = TcpStream::connect(node.proxy).await.unwrap();
    // Event streams have no timeout.
    let head = "GET /hold HTTP/1.1\r\nhost: x\r\nx-piko-endpoint: one\r\naccept: text/event-stream\r\n\r\n";
    client.write_all(head.as_bytes()).await.unwrap();
    eventually("the request is in flight", || async {
        (node.metric("piko_endpoint_requests_in_flight{endpoint=\"one\"}").await == 1.0).then_some(())
    })
    .await;
    drop(client);
    operator_sees(&node, "client_closed", 499).await;
    // A truncated response keeps its status, and the agent's log attributes it to the service.
    let truncated =
        raw(node.proxy, endpoint_case("service_broke_off", 200).request.as_bytes()).await.unwrap();
    assert!(truncated.starts_with("HTTP/1.1 200 "), "{truncated}");
    operator_sees(&node, "upstream_broke_off", 200).await;
    eventually("the agent logs the service error", || async {
        let logged =
            agents.log().lines().any(|line| line.contains("\"WARN\"") && line.contains("service_broke_off"));
        if logged { failed(&agents.log(), "service_broke_off").pop() } else { None }
    })
    .await;
    // The endpoint's only agent disconnects.
    drop(tcp);
    let gone = case("no_upstream", 502, "GET / HTTP/1.1", &[host, "x-piko-endpoint: bytes"]);
    eventually("the agent is gone", || async {
        let response = raw(node.proxy, gone.request.as_bytes()).await.ok()?;
        response.contains("x-piko-error: no_upstream\r\n").then_some(())
    })
    .await;
    seen_at_both_ends(&node, None, &gone).await;

    // Token errors need a node with authentication.
    let with_auth =
        Node::start(piko(), &[], &["--proxy.auth.hmac-secret-key=0123456789abcdef0123456789abcdef"]);
    with_auth.ready().await;
    let tokens = [
        case("missing_authorization", 401, "GET / HTTP/1.1", &[host, one]),
        case("unsupported_auth_type", 401, "GET / HTTP/1.1", &[host, one, "authorization: Basic YTpi"]),
        case("invalid_token", 401, "GET / HTTP/1.1", &[host, one, "authorization: Bearer a.b.c"]),
    ];
    for case in &tokens {
        seen_at_both_ends(&with_auth, None, case).await;
    }

    let covered = node_cases.iter().chain(&agent_cases).chain(&upgrades).chain(&tokens).map(|case| case.code);
    let covered = covered.chain(["client_closed", "no_upstream", "service_broke_off"]);
    let known: BTreeSet<_> =
        covered.chain(ELSEWHERE.iter().flat_map(|(_, codes)| codes.iter().copied())).collect();
    let documented: BTreeSet<_> = piko_wire::failure::catalog::entries().map(|entry| entry.code).collect();
    assert_eq!(known, documented, "the tested codes must match the error catalog");
}
