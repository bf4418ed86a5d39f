//! Endpoint names: case-insensitive hosts, wildcard precedence, and token permissions.

use piko_test_support::client::{get, get_h2};
use piko_test_support::eventually;
use piko_test_support::program::{Node, agent, cluster, run};
use piko_test_support::service::Service;
use serde_json::Value;

use crate::piko;
use crate::tokens::{KEY, token_for};

/// Returns the responding service's name or the error code. Returns both results if HTTP/1.1 and HTTP/2 differ.
async fn resolve(node: &Node, host: &str, headers: &[(&str, &str)]) -> String {
    let http1 = get(node.proxy, "/", &[headers, &[("host", host)]].concat()).await.unwrap();
    let http2 = get_h2(node.proxy, &format!("http://{host}/"), headers).await.unwrap();
    let [http1, http2] = [http1, http2].map(|response| {
        let name = serde_json::from_slice::<Value>(&response.body).unwrap_or_default()["name"].clone();
        name.as_str().unwrap_or(response.header("x-piko-error")).to_owned()
    });
    if http1 == http2 { http1 } else { format!("{http1} by HTTP/1.1, {http2} by HTTP/2") }
}

/// Browsers lowercase hosts, so an endpoint with uppercase letters must still be reachable by host.
#[tokio::test]
async fn host_matching_is_case_insensitive() {
    let nodes = cluster(piko(), 2, &[]).await;
    let one = Service::start("one").await;
    let two = Service::start("two").await;
    let endpoints = format!("My-Endpoint/{},plain/{}", one.addr, two.addr);
    let _agent = agent(piko(), nodes[0].upstream, &endpoints, &[]);
    for node in &nodes {
        node.routes("My-Endpoint", 200).await;
        node.routes("plain", 200).await;
        for host in ["my-endpoint.example.com", "MY-ENDPOINT.Example.com:8000", "My-Endpoint.example.com."] {
            assert_eq!(resolve(node, host, &[]).await, "one", "{host}");
        }
        assert_eq!(resolve(node, "PLAIN.example.com", &[]).await, "two");
        let exact = [("x-piko-endpoint", "my-endpoint")];
        assert_eq!(resolve(node, "x", &exact).await, "endpoint_unknown", "the header is case-sensitive");
    }
}

#[tokio::test]
async fn most_specific_name_wins_on_every_node() {
    let nodes = cluster(piko(), 2, &["--proxy.domains=example.com"]).await;
    let all = Service::start("all").await;
    let eu = Service::start("eu").await;
    let logs = Service::start("logs").await;
    let endpoints = format!("*.s3/{},*.eu.s3/{},logs.s3/{}", all.addr, eu.addr, logs.addr);
    let held = agent(piko(), nodes[0].upstream, &endpoints, &[]);
    for node in &nodes {
        node.routes("logs.s3", 200).await;
        for (host, service) in [
            ("photos.s3.example.com", "all"),
            ("Photos.US.s3.example.com", "all"),
            ("photos.eu.s3.example.com", "eu"),
            ("logs.s3.example.com", "logs"),
            ("s3.example.com", "endpoint_unknown"),
            ("photos.s4.example.com", "missing_endpoint"),
        ] {
            assert_eq!(resolve(node, host, &[]).await, service, "{host}");
        }
        assert_eq!(resolve(node, "x", &[("x-piko-endpoint", "photos.s3")]).await, "all");
        assert_eq!(resolve(node, "x", &[("x-piko-endpoint", "*.s3")]).await, "invalid_endpoint");
    }
    let url = format!("http://{}", nodes[0].admin);
    let status = run(piko(), &["status", "proxy", "endpoints", "--server.url", &url]);
    let status = String::from_utf8(status.stdout).unwrap();
    assert!(status.contains("'*.s3':") && status.contains("'*.eu.s3':"), "{status}");
    drop(held);
    eventually("the wildcards are removed with their agent", || async {
        let response = get(nodes[1].proxy, "/", &[("host", "photos.s3.example.com")]).await.ok()?;
        (response.header("x-piko-error") == "no_upstream").then_some(())
    })
    .await;
}

/// Without domains, the first label of the host is also tried as an exact name.
#[tokio::test]
async fn wildcard_matches_any_host_without_domains() {
    let node = Node::start(piko(), &[], &[]);
    let all = Service::start("all").await;
    let one = Service::start("one").await;
    let _agent = agent(piko(), node.upstream, &format!("*.s3/{},photos/{}", all.addr, one.addr), &[]);
    node.routes("photos", 200).await;
    eventually("the wildcard is there, too", || async {
        (resolve(&node, "bucket.s3.example.com", &[]).await == "all").then_some(())
    })
    .await;
    assert_eq!(resolve(&node, "photos.s3.example.com", &[]).await, "one", "exact names first");
}

#[tokio::test]
async fn tokens_follow_the_same_wildcard_rules() {
    let keys = ["proxy", "upstream"].map(|port| format!("--{port}.auth.hmac-secret-key={KEY}"));
    let node = Node::start(piko(), &[], &[&keys[0], &keys[1], "--proxy.domains=example.com"]);
    node.ready().await;
    let service = Service::start("all").await;
    let endpoint = format!("*.s3/{}", service.addr);
    let url = format!("--connect.url=http://{}", node.upstream);
    for narrow in [&["photos.s3"][..], &["*.eu.s3"], &["s3"]] {
        let args = ["agent", "--endpoints", &endpoint, &url, "--connect.token", &token_for(narrow)];
        let refused = run(piko(), &args);
        let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(stderr.contains("endpoint not permitted"), "{narrow:?}: {stderr}");
    }
    let _agent = agent(piko(), node.upstream, &endpoint, &["--connect.token", &token_for(&["*.s3"])]);
    let resolve_with_token = async |host: &str, named: &str, endpoints: &[&str]| {
        let bearer = format!("Bearer {}", token_for(endpoints));
        let mut headers = vec![("authorization", bearer.as_str())];
        if !named.is_empty() {
            headers.push(("x-piko-endpoint", named));
        }
        resolve(&node, host, &headers).await
    };
    let photos = "photos.s3.example.com";
    eventually("the wildcard is there", || async {
        (resolve_with_token(photos, "", &["*.s3"]).await == "all").then_some(())
    })
    .await;
    assert_eq!(resolve_with_token(photos, "", &["photos.s3"]).await, "all");
    assert_eq!(
        resolve_with_token("other.s3.example.com", "", &["photos.s3"]).await,
        "endpoint_not_permitted"
    );
    assert_eq!(resolve_with_token(photos, "", &["*.eu.s3"]).await, "endpoint_not_permitted");
    // The service takes the bucket from `Host`, so `x-piko-endpoint` must not authorize a different one.
    assert_eq!(
        resolve_with_token("other.s3.example.com", "photos.s3", &["photos.s3"]).await,
        "endpoint_not_permitted"
    );
    assert_eq!(resolve_with_token("other.s3.example.com", "photos.s3", &["*.s3"]).await, "all");
}
