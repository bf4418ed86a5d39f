//! `piko explain` and `/status/explain`: the prediction matches actual routing.

use std::process::Output;

use bytes::Bytes;
use piko_test_support::client::{get, send};
use piko_test_support::program::{Node, agent, cluster, run};
use piko_test_support::service::Service;
use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};

use crate::piko;

/// Runs `piko explain --json`. Returns the output and the exit code.
fn explain(node: &Node, more: &[&str]) -> (Value, Option<i32>) {
    let url = format!("--server.url=http://{}", node.admin);
    let Output { status, stdout, stderr } = run(piko(), &[&["explain", &url, "--json"], more].concat());
    let report = serde_json::from_slice(&stdout)
        .unwrap_or_else(|_| Value::String(String::from_utf8_lossy(&stderr).into()));
    (report, status.code())
}

/// Starts two nodes with `example.com` as the proxy domain, and a service.
async fn two_nodes(more: &[&str]) -> (Vec<Node>, Service) {
    let flags = [&["--proxy.domains=example.com", "--proxy.endpoint-grace=0s"], more].concat();
    (cluster(piko(), 2, &flags).await, Service::start("one").await)
}

#[tokio::test]
async fn explanation_matches_actual_routing() {
    let (nodes, service) = two_nodes(&[]).await;
    let endpoints = format!("my-endpoint/{0},*.s3/{0},photos.s3/{0}", service.addr);
    let _agent = agent(piko(), nodes[0].upstream, &endpoints, &[]);
    for node in &nodes {
        node.routes("my-endpoint", 200).await;
        node.routes("a.s3", 200).await;
    }
    // Selector, value, expected error code, matching listener.
    for (name, value, code, listener) in [
        ("endpoint", "my-endpoint", None, "my-endpoint"),
        ("endpoint", "my-endpiont", Some("endpoint_unknown"), ""),
        ("endpoint", "a b", Some("invalid_endpoint"), ""),
        ("host", "My-Endpoint.example.com", None, "my-endpoint"),
        ("host", "a.b.s3.example.com", None, "*.s3"),
        ("host", "photos.s3.example.com", None, "photos.s3"),
        ("host", "my-endpoint.other.com", Some("missing_endpoint"), ""),
        ("host", "10.0.0.1", Some("missing_endpoint"), ""),
    ] {
        for node in &nodes {
            let header = if name == "host" { ("host", value) } else { ("x-piko-endpoint", value) };
            let response = get(node.proxy, "/", &[header]).await.unwrap();
            assert_eq!(response.header("x-piko-error"), code.unwrap_or_default(), "{name} {value}");
            let target = if name == "host" { format!("https://{value}/path") } else { value.to_owned() };
            let (report, exit) = explain(node, &[&target]);
            assert_eq!(exit, Some(i32::from(code.is_some())), "{report}");
            assert_eq!(report["served"], json!(code.is_none()), "{report}");
            assert_eq!(report["error"]["code"].as_str(), code, "{report}");
            if code.is_none() {
                let by = report["listener"].as_str().or(report["endpoint"].as_str());
                assert_eq!(by, Some(listener), "{report}");
                let candidate = &report["ways"][0];
                assert_eq!(
                    (&candidate["state"], &candidate["share"]),
                    (&json!("good"), &json!(1.0)),
                    "{report}"
                );
                assert_eq!(candidate["node"], json!(nodes[0].id().await), "{report}");
                assert_eq!(candidate["agent"].is_string(), node.proxy == nodes[0].proxy, "{report}");
            }
        }
    }
    // The query is forwarded intact over the peer link.
    let (report, _) = explain(&nodes[0], &["my-endpoint", "--forward", &nodes[1].id().await]);
    assert_eq!(report["node"], json!(nodes[1].id().await));
    // HTTP listeners do not accept TCP connections.
    for target in ["tcp://my-endpoint", "https://a.s3.example.com/_piko/v1/tcp/my-endpoint"] {
        let (report, exit) = explain(&nodes[0], &[target]);
        assert_eq!((&report["error"]["code"], exit), (&json!("endpoint_not_tcp"), Some(1)), "{target}");
    }
}

#[tokio::test]
async fn explanation_shows_why_a_candidate_is_skipped() {
    let (nodes, service) = two_nodes(&["--health.base-time=60s", "--proxy.limits.per-endpoint=7"]).await;
    let _good = agent(piko(), nodes[0].upstream, &format!("my-endpoint/{}", service.addr), &[]);
    let _bad = agent(piko(), nodes[1].upstream, &format!("my-endpoint/{}", free_addr()), &[]);
    nodes[1].routes("my-endpoint", 200).await;
    nodes[1].upstreams(1).await;
    let named = [("x-piko-endpoint", "my-endpoint")];
    let report = eventually("the agent without a service is ejected", || async {
        send(nodes[1].proxy, "POST", "/", &named, Bytes::from_static(b"x")).await.ok()?;
        let (report, _) = explain(&nodes[1], &["my-endpoint"]);
        (report["ways"][0]["state"] == "set_aside").then_some(report)
    })
    .await;
    let [here, there] = [&report["ways"][0], &report["ways"][1]];
    assert!(here["why"].as_str().unwrap().contains("unreachable"), "{report}");
    assert!(here["tried_in_secs"].as_u64().is_some_and(|seconds| (1..=60).contains(&seconds)), "{report}");
    assert_eq!(
        (&here["share"], &there["share"], &there["state"]),
        (&json!(0.0), &json!(1.0), &json!("good"))
    );
    assert_eq!((&report["limits"][0]["at"], &report["limits"][0]["most"]), (&json!("endpoint"), &json!(7)));
    let url = format!("--server.url=http://{}", nodes[1].admin);
    let Output { stdout, status, .. } = run(piko(), &["explain", "my-endpoint", &url]);
    let text = String::from_utf8_lossy(&stdout);
    for expected in
        ["served by  one of the following", "set_aside", "`x-piko-endpoint: my-endpoint` names it"]
    {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert!(status.success());
}

#[tokio::test]
async fn invalid_query_and_unreachable_server_fail() {
    let node = &cluster(piko(), 1, &[]).await[0];
    for invalid in ["/status/explain", "/status/explain?endpoint=", "/status/explain?endpoint=a&protocol=udp"]
    {
        let response = get(node.admin, invalid, &[]).await.unwrap();
        assert_eq!((response.status, response.header("x-piko-error")), (400, "bad_query"), "{invalid}");
    }
    let nobody = format!("--server.url=http://{}", free_addr());
    assert_eq!(run(piko(), &["explain", "my-endpoint", &nobody]).status.code(), Some(69));
    assert_eq!(run(piko(), &["explain"]).status.code(), Some(2));
}
