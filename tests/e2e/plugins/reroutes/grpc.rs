//! A gRPC call is retried and shown to plugins like any other request. Only the client gets gRPC's form of an error.

use axum::Router;
use bytes::Bytes;
use http::Request;
use piko_test_support::client::{HttpResponse, send, send_h2};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::fixture::{Fixture, logged};
use crate::piko;
use crate::plugins::probe::Probe;

const GRPC: &str = "application/grpc";
const GRPC_WEB: &str = "application/grpc-web+proto";

/// Calls a method at this endpoint. gRPC uses HTTP/2, and every other content type HTTP/1.1.
async fn call(node: &Node, content_type: &str, endpoint: &str, headers: &[(&str, &str)]) -> HttpResponse {
    let headers = [headers, &[("content-type", content_type), ("x-piko-endpoint", endpoint)]].concat();
    let message = Bytes::from_static(&[0; 5]);
    if content_type != GRPC {
        return send(node.proxy, "POST", "/demo.Greeter/SayHello", &headers, message).await.unwrap();
    }
    let mut request = Request::post("http://localhost/demo.Greeter/SayHello");
    for (name, value) in headers {
        request = request.header(name, value);
    }
    send_h2(node.proxy, request.body(()).unwrap(), Some(message)).await.unwrap()
}

/// Checks that a response has gRPC's form, and returns its `grpc-status`, `grpc-message` and `x-piko-error`.
fn grpc_error<'r>(response: &'r HttpResponse, content_type: &str) -> [&'r str; 3] {
    assert_eq!(response.status, 200, "{:?}", response.headers);
    assert_eq!(response.header("content-type"), content_type);
    assert_eq!(response.text(), "");
    ["grpc-status", "grpc-message", "x-piko-error"].map(|name| response.header(name))
}

/// Starts an agent for the endpoint `guarded`, whose listener denies every client.
async fn guarded_listener(fixture: &Fixture) -> Program {
    let args = format!(
        "agent http guarded {} --connect.url=http://{} --inspect.disable --allow-ip=192.0.2.1",
        fixture.service.addr, fixture.nodes[0].upstream
    );
    let agent = Program::start(piko(), &Vec::from_iter(args.split(' ').map(str::to_owned)));
    fixture.nodes[1].routes("guarded", 403).await;
    agent
}

#[tokio::test]
async fn a_call_falls_back_and_is_retried() {
    let fixture = Fixture::start(json!({})).await;
    let fallback = [("x-first", "set-fallbacks up")];
    let retry = [("x-first", "allow | set-endpoint up"), ("x-first-retry", "with-body")];
    for node in &fixture.nodes {
        for content_type in [GRPC, GRPC_WEB] {
            for endpoint in ["down", "missing"] {
                for headers in [&fallback[..], &retry] {
                    let response = call(node, content_type, endpoint, headers).await;
                    assert!(response.text().contains(r#""name":"up""#), "{endpoint}: {:?}", response.headers);
                }
            }
        }
        logged(node, "down=502 up=200").await;
    }
}

#[tokio::test]
async fn hooks_see_the_http_status_and_the_client_gets_a_grpc_status() {
    let fixture = Fixture::start(json!({})).await;
    let _guarded = guarded_listener(&fixture).await;
    for (endpoint, status, expected) in [
        ("down", 502, ["14", "nothing listens at the service's address", "service_refused"]),
        ("missing", 502, ["14", "no available upstreams", "endpoint_unknown"]),
        ("closed", 403, ["7", "access denied", "access_denied"]),
        ("guarded", 403, ["7", "access denied", "access_denied"]),
    ] {
        for node in &fixture.nodes {
            for content_type in [GRPC, GRPC_WEB] {
                // The plugin reports `forbidden` only if it sees an error, once it cannot retry any more.
                let tag = format!("{endpoint}-{content_type}");
                let headers = [("x-first-retry", "with-body"), ("x-tag", &tag)];
                let response = call(node, content_type, endpoint, &headers).await;
                assert_eq!(grpc_error(&response, content_type), expected);
                assert_eq!(response.header("x-retry"), "forbidden", "{tag}");
                logged(node, &format!("first completed {tag}: {status} {}", expected[2])).await;
            }
        }
    }
}

#[tokio::test]
async fn a_body_hook_sees_the_json_of_an_agents_error() {
    let probe = Probe::start(json!({})).await;
    let endpoints = format!("down/{}", piko_test_support::free_addr());
    let _agent = agent(piko(), probe.node.upstream, &endpoints, &[]);
    probe.node.upstreams(4).await;
    let headers =
        [("x-on-response", "read-body"), ("x-on-response-body", "body-checksum"), ("x-request-id", "same")];
    let plain = call(&probe.node, "text/plain", "down", &headers).await;
    let grpc = call(&probe.node, GRPC, "down", &headers).await;
    assert!(plain.header("x-probe").parse::<u32>().is_ok_and(|sum| sum != 0), "{:?}", plain.headers);
    assert_eq!(grpc.header("x-probe"), plain.header("x-probe"));
}

#[tokio::test]
async fn a_plugins_denial_becomes_a_grpc_status_with_its_text() {
    let fixture = Fixture::start(json!({})).await;
    let node = &fixture.nodes[0];
    for content_type in [GRPC, GRPC_WEB] {
        let response = call(node, content_type, "up", &[("x-last", "deny")]).await;
        assert_eq!(grpc_error(&response, content_type), ["7", "last", ""]);
    }
    assert_eq!(logged(node, r#""endpoint":"up","plugin":"last""#).await["status"], 403);
    assert_eq!(call(node, GRPC, "up", &[("x-last", "respond")]).await.status, 203);

    call(node, GRPC, "closed", &[]).await;
    assert_eq!(logged(node, "access_denied").await["status"], 200);
}

#[tokio::test]
async fn a_service_cannot_pass_its_status_off_as_an_agents_error() {
    let fixture = Fixture::start(json!({})).await;
    let forged = [("content-type", GRPC), ("grpc-status", "14"), ("x-piko-error", "service_refused")];
    let app = Router::new().fallback(async move || (forged, ()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = format!("forger/{}", listener.local_addr().unwrap());
    let _service = AbortOnDropHandle::new(tokio::spawn(async { axum::serve(listener, app).await.unwrap() }));
    let node = &fixture.nodes[0];
    let _agent = agent(piko(), node.upstream, &endpoints, &[]);
    eventually("the agent has connected", || async {
        call(node, GRPC, "forger", &[]).await.header("x-piko-error").is_empty().then_some(())
    })
    .await;

    let response = call(node, GRPC, "forger", &[("x-first", "set-fallbacks up")]).await;
    assert_eq!(grpc_error(&response, GRPC), ["14", "", ""]);
}

#[tokio::test]
async fn an_error_has_the_form_of_the_clients_own_protocol() {
    let fixture = Fixture::start(json!({})).await;
    let translate = ("x-first", "set-header content-type application/grpc");
    for (endpoint, last, status) in [("up", "deny", 403), ("down", "allow", 502), ("missing", "allow", 502)] {
        let headers = [translate, ("x-last", last)];
        let response = call(&fixture.nodes[0], "application/json", endpoint, &headers).await;
        assert_eq!((response.status, response.header("grpc-status")), (status, ""), "{endpoint}");
        let response = call(&fixture.nodes[0], GRPC_WEB, endpoint, &headers).await;
        assert_ne!(grpc_error(&response, GRPC_WEB)[0], "", "{endpoint}");
    }
}

#[tokio::test]
async fn a_page_can_read_the_status_of_an_error() {
    let fixture = Fixture::start(json!({})).await;
    for last in ["deny", "allow"] {
        let headers = [("origin", "https://app.example"), ("x-last", last)];
        let response = call(&fixture.nodes[0], GRPC_WEB, "down", &headers).await;
        let exposed = Vec::from_iter(response.headers.get_all("access-control-expose-headers"));
        assert_eq!(exposed, ["x-own", "grpc-status, grpc-message"], "{last}");
    }
}

#[tokio::test]
async fn a_fallback_gets_only_the_rest_of_the_deadline() {
    let fixture = Fixture::start(json!({})).await;
    let node = &fixture.nodes[0];
    let response =
        call(node, GRPC, "down", &[("x-first", "set-fallbacks up"), ("grpc-timeout", "90S")]).await;
    let seen: Value = response.text().parse().unwrap();
    let timeout = seen["headers"]["grpc-timeout"][0].as_str().unwrap();
    assert!(timeout.strip_suffix('u').unwrap().parse::<u64>().unwrap() < 90_000_000, "{timeout}");

    let request = Request::post("http://localhost/hold")
        .header("content-type", GRPC)
        .header("x-piko-endpoint", "up")
        .header("x-first", "set-fallbacks up")
        .header("grpc-timeout", "50m");
    let response = send_h2(node.proxy, request.body(()).unwrap(), None).await.unwrap();
    assert_eq!(grpc_error(&response, GRPC)[0], "4");
    logged(node, " up=skipped:").await;
}
