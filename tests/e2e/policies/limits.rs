//! Endpoint policies that limit or edit traffic: rate limits, bandwidth, body size, CORS and headers.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use piko_test_support::client::{self, HttpResponse};
use piko_test_support::redis::Redis;
use piko_test_support::{eventually, require};
use serde_json::{Value, json};

use crate::policies::cluster::{PolicyCluster, outcome, received};
use crate::tokens::{self, KEY};
use crate::tunnels::tcp::{forward, tcp_agent};

const APP: &str = "https://app.example.org";

/// A limit that does not refill during a test.
fn hourly(requests: u32, by: Value) -> Value {
    json!({ "requests": requests, "per": "1h", "by": by })
}

fn from(address: &str) -> (&'static str, &str) {
    ("x-forwarded-for", address)
}

fn bearer(subject: &str) -> String {
    let claims = json!({ "sub": subject, "piko": { "endpoints": ["shop", "offline"] } });
    tokens::bearer(claims)
}

fn values<'a>(response: &'a HttpResponse, name: &str) -> Vec<&'a str> {
    response.headers.get_all(name).into_iter().map(|value| value.to_str().unwrap()).collect()
}

#[tokio::test]
async fn rate_limits_count_by_address_header_and_endpoint() {
    let config = json!({ "proxy": { "endpoints": {
        "ip-*": { "rate_limit": { "requests": 1, "per": "1h", "burst": 2 } },
        "keyed": { "rate_limit": hourly(1, json!({ "header": "X-Api-Key" })) },
        "shared": { "rate_limit": hourly(1, json!("endpoint")) },
        "trial": { "rate_limit": { "requests": 1, "per": "1h", "enforce": false } },
        "fast": { "rate_limit": { "requests": 1, "per": "200ms" } },
    } } });
    let cluster =
        PolicyCluster::start(1, &["ip-a", "ip-b", "keyed", "shared", "trial", "fast"], config).await;
    for (endpoint, address, key, status) in [
        ("ip-a", "192.0.2.1", None, 200),
        ("ip-a", "192.0.2.1", None, 200),
        ("ip-a", "192.0.2.1", None, 429),
        ("ip-a", "192.0.2.2", None, 200),
        ("ip-b", "192.0.2.1", None, 200),
        ("ip-a", "2001:db8::1", None, 200),
        ("ip-a", "2001:db8::2", None, 200),
        ("ip-a", "2001:db8::3", None, 429),
        ("ip-a", "2001:db8:0:1::1", None, 200),
        ("keyed", "192.0.2.1", Some("one"), 200),
        ("keyed", "192.0.2.2", Some("one"), 429),
        ("keyed", "192.0.2.1", Some("two"), 200),
        ("keyed", "192.0.2.1", None, 200),
        ("keyed", "192.0.2.1", None, 429),
        ("shared", "192.0.2.1", None, 200),
        ("shared", "192.0.2.2", None, 429),
        ("trial", "192.0.2.1", None, 200),
        ("trial", "192.0.2.1", None, 200),
    ] {
        let mut headers = vec![from(address)];
        headers.extend(key.map(|key| ("x-api-key", key)));
        assert_eq!(cluster.get(endpoint, "/", &headers).await.status, status, "{endpoint} {headers:?}");
    }
    let limited = cluster.get("shared", "/", &[]).await;
    assert_eq!(outcome(&limited), (429, "rate_limited"));
    let retry_after: u64 = limited.header("retry-after").parse().unwrap();
    assert!((3000..=3600).contains(&retry_after), "{retry_after}");
    assert_eq!(cluster.service("shared").served(), 1);

    let metrics = client::get(cluster.nodes[0].admin, "/metrics", &[]).await.unwrap().text();
    let counted =
        metrics.lines().find(|line| line.contains("trial.rate_limit") && line.contains("not_enforced"));
    assert!(counted.is_some_and(|line| line.ends_with(" 1")), "{counted:?}");

    for status in [429, 200] {
        eventually("the limit is reached, and then refills", || async {
            (cluster.get("fast", "/", &[]).await.status == status).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn rate_limit_by_identity_follows_the_user() {
    let config = json!({ "proxy": { "auth": { "hmac_secret_key": KEY }, "endpoints": { "shop": {
        "access": { "any_of": [{ "token": {} }] },
        "rate_limit": hourly(1, json!("identity")),
        "routes": [{ "path": "/open", "public": true }],
    } } } });
    let cluster = PolicyCluster::start(1, &["shop"], config).await;
    for (user, address, status) in [("a", "192.0.2.1", 200), ("a", "192.0.2.2", 429), ("b", "192.0.2.1", 200)]
    {
        let response = cluster.get("shop", "/", &[("authorization", &bearer(user)), from(address)]).await;
        assert_eq!(response.status, status, "{user} {address}");
    }
    for (address, status) in [("192.0.2.1", 200), ("192.0.2.1", 429), ("192.0.2.2", 200)] {
        assert_eq!(cluster.get("shop", "/open", &[from(address)]).await.status, status, "{address}");
    }
}

async fn start_with_store(redis: &Redis, nodes: usize, on_error: &str) -> PolicyCluster {
    let config = json!({
        "store": { "url": redis.url(), "timeout": "10s", "on_error": on_error },
        "proxy": { "endpoints": { "shop": { "rate_limit": hourly(5, json!("address")) } } },
    });
    PolicyCluster::start(nodes, &["shop", "other"], config).await
}

#[tokio::test]
async fn store_makes_a_rate_limit_exact_and_its_outage_denies() {
    require!("redis-server");
    let mut redis = Redis::start().await;
    let cluster = start_with_store(&redis, 2, "deny").await;
    cluster.nodes[1].routes("other", 200).await;
    let headers = [("x-piko-endpoint", "shop")];
    let requests = (0..24).map(|n| client::get(cluster.nodes[n % 2].proxy, "/", &headers));
    let statuses: Vec<u16> =
        join_all(requests).await.into_iter().map(|response| response.unwrap().status).collect();
    let count = |status: u16| statuses.iter().filter(|seen| **seen == status).count();
    assert_eq!((count(200), count(429)), (5, 19), "{statuses:?}");
    let retry_after: u64 = cluster.get("shop", "/", &[]).await.header("retry-after").parse().unwrap();
    assert!((300..=720).contains(&retry_after), "{retry_after}");
    assert_eq!(cluster.get("shop", "/", &[from("192.0.2.1")]).await.status, 200);

    redis.stop();
    assert_eq!(outcome(&cluster.get("shop", "/", &[]).await), (503, "store_unavailable"));
    assert_eq!(cluster.get("other", "/", &[]).await.status, 200);
    redis.restart().await;
    cluster.nodes[0].routes("shop", 200).await;
}

#[tokio::test]
async fn store_outage_with_allow_limits_on_each_node() {
    require!("redis-server");
    let mut redis = Redis::start().await;
    let cluster = start_with_store(&redis, 1, "allow").await;
    redis.stop();
    for status in [200, 200, 200, 200, 200, 429] {
        assert_eq!(cluster.get("shop", "/", &[]).await.status, status);
    }
}

#[tokio::test]
async fn bandwidth_slows_both_directions_of_http_and_tcp() {
    const LEN: usize = 128 << 10;
    // Half a second at this rate, less the burst. A busy machine can only take longer.
    const MIN_TIME: Duration = Duration::from_millis(350);
    let config = json!({ "proxy": { "endpoints": { "slow-*": { "bandwidth": "256KiB" } } } });
    let cluster = PolicyCluster::start(1, &["slow-http"], config).await;
    let node = &cluster.nodes[0];
    let _agent = tcp_agent(node.upstream, "slow-tcp", cluster.service("slow-http").addr);
    let (port, _forward) = forward(node.proxy, "slow-tcp", &[]).await;
    eventually("the TCP endpoint is online", || async { client::get(port, "/", &[]).await.ok() }).await;
    let headers = [("x-piko-endpoint", "slow-http")];
    for (protocol, addr) in [("HTTP", node.proxy), ("TCP", port)] {
        let start = Instant::now();
        let download = client::get(addr, &format!("/bytes/{LEN}"), &headers).await.unwrap();
        assert_eq!(download.body.len(), LEN);
        assert!(start.elapsed() >= MIN_TIME, "{protocol} download took {:?}", start.elapsed());

        let start = Instant::now();
        let upload =
            client::send(addr, "POST", "/upload", &headers, Bytes::from(vec![0; LEN])).await.unwrap();
        assert_eq!(received(&upload)["bytes"], LEN);
        assert!(start.elapsed() >= MIN_TIME, "{protocol} upload took {:?}", start.elapsed());
    }
}

#[tokio::test]
async fn max_body_applies_with_and_without_content_length() {
    let config = json!({ "proxy": { "endpoints": { "shop": { "max_body": "1KiB" } } } });
    let cluster = PolicyCluster::start(1, &["shop"], config).await;
    let proxy = cluster.nodes[0].proxy;
    assert_eq!(outcome(&cluster.send("POST", "shop", "/upload", &[], 1025).await), (413, "body_too_large"));
    assert_eq!(cluster.service("shop").served(), 0, "a declared length is rejected before forwarding");
    assert_eq!(received(&cluster.send("POST", "shop", "/upload", &[], 1024).await)["bytes"], 1024);

    for (len, status) in [(512, 200), (513, 413)] {
        let chunk = format!("{len:x}\r\n{}\r\n", "x".repeat(len));
        let head = "POST /upload HTTP/1.1\r\nhost: shop.example.com\r\nconnection: close\r\n";
        let request = format!("{head}transfer-encoding: chunked\r\n\r\n{chunk}{chunk}0\r\n\r\n");
        let response = client::raw(proxy, request.as_bytes()).await.unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");

        let request = http::Request::post("http://shop.example.com/upload").body(()).unwrap();
        let response = client::send_h2(proxy, request, Some(Bytes::from(vec![0; 2 * len]))).await.unwrap();
        assert_eq!(response.status, status, "HTTP/2");
    }
}

#[tokio::test]
async fn cors_covers_preflights_and_errors_of_the_node() {
    let cors = json!({
        "origins": ["https://*.example.org"],
        "methods": ["PUT"],
        "expose": ["x-total"],
        "credentials": true,
        "max_age": "1h",
    });
    let config = json!({ "proxy": { "auth": { "hmac_secret_key": KEY }, "endpoints": {
        "*": { "cors": cors },
        "shop": { "access": { "any_of": [{ "token": {} }] }, "rate_limit": hourly(2, json!("identity")) },
    } } });
    let cluster = PolicyCluster::start(1, &["shop"], config).await;
    let preflight = async |origin: &str| {
        let headers = [
            ("origin", origin),
            ("access-control-request-method", "PUT"),
            ("access-control-request-headers", "authorization"),
        ];
        cluster.send("OPTIONS", "shop", "/", &headers, 0).await
    };
    let allowed = preflight(APP).await;
    assert_eq!(allowed.status, 204, "a preflight carries no credentials");
    for (name, value) in [
        ("allow-origin", APP),
        ("allow-methods", "PUT"),
        ("allow-headers", "authorization"),
        ("allow-credentials", "true"),
        ("max-age", "3600"),
    ] {
        assert_eq!(values(&allowed, &format!("access-control-{name}")), [value]);
    }
    assert_eq!(preflight("https://example.com").await.header("access-control-allow-origin"), "");
    assert_eq!(cluster.service("shop").served(), 0);

    let token = bearer("a");
    let other =
        cluster.get("shop", "/", &[("origin", "https://example.com"), ("authorization", &token)]).await;
    assert_eq!((other.status, other.header("access-control-allow-origin")), (200, ""));
    let signed_in = [("origin", APP), ("authorization", token.as_str())];
    for (endpoint, headers, status) in [
        ("shop", &signed_in[..], 200),
        ("shop", &signed_in[..], 429),
        ("shop", &signed_in[..1], 401),
        ("offline", &signed_in[..], 502),
    ] {
        let response = cluster.get(endpoint, "/", headers).await;
        assert_eq!(response.status, status);
        assert_eq!(values(&response, "access-control-allow-origin"), [APP], "{status}");
        assert_eq!(response.header("access-control-expose-headers"), "x-total", "{status}");
        assert!(values(&response, "vary").contains(&"origin"), "{status}");
    }
}

#[tokio::test]
async fn headers_are_edited_once_across_nodes() {
    let config = json!({ "proxy": { "endpoints": { "shop": { "headers": {
        "request": { "set": { "X-Env": "prod" }, "add": { "x-tag": "node" }, "remove": ["x-debug"] },
        "response": { "set": { "x-cached": false }, "add": { "x-tag": 1 }, "remove": ["content-type"] },
    } } } } });
    let cluster = PolicyCluster::start(2, &["shop"], config).await;
    let headers = [("x-piko-endpoint", "shop"), ("x-env", "dev"), ("x-tag", "client"), ("x-debug", "1")];
    for node in &cluster.nodes {
        node.routes("shop", 200).await;
        let response = client::get(node.proxy, "/", &headers).await.unwrap();
        let request = received(&response);
        assert_eq!(request["headers"]["x-env"], json!(["prod"]));
        assert_eq!(request["headers"]["x-tag"], json!(["client", "node"]));
        assert!(request["headers"]["x-debug"].is_null());
        assert_eq!(values(&response, "x-cached"), ["false"]);
        assert_eq!(values(&response, "x-tag"), ["1"]);
    }
    // Of the service's responses, only the event stream has a content type.
    let events = cluster.send("HEAD", "shop", "/sse", &[], 0).await;
    assert_eq!((events.status, events.header("content-type")), (200, ""));
}
