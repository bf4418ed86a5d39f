//! Renewal of ACME certificates: on the authority's advice (RFC 9773) and by command.

use http::Response;
use piko_test_support::program::Node;
use piko_test_support::{eventually, free_addr, require};
use serde_json::{Value, json};

use crate::certificates::acme_front::{Site, problem, stop};
use crate::piko;

const NEW_ORDER: &str = "/order-plz";

/// The window is always in the past, as after a revocation.
#[tokio::test]
async fn a_certificate_is_replaced_once_when_the_authority_says_so() {
    require!("curl", "pebble");
    let site = Site::new(json!({}), |path, _, _| {
        let window =
            json!({"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}});
        path.starts_with("/renewal-info/").then(|| Response::new(window.to_string().into()))
    })
    .await;
    let node = site.start().await;
    eventually("both certificates are looked up", || async {
        site.requests("/renewal-info").get(1).cloned()
    })
    .await;
    let is_next_day =
        |entry: &Value| entry["renew_at"].as_i64() == entry["issued_at"].as_i64().map(|at| at + 86_400);
    site.status(&node, "one.test", is_next_day).await;
    let orders = site.requests(NEW_ORDER);
    let replaces = orders[1]["replaces"].as_str().unwrap();
    assert!(orders.len() == 2 && orders[0].get("replaces").is_none(), "{orders:?}");
    assert_eq!(site.requests(&format!("/renewal-info/{replaces}")).len(), 1);
}

#[tokio::test]
async fn a_rejected_replaces_field_is_left_out() {
    require!("curl", "pebble");
    let site = Site::new(json!({}), |_, payload, _| {
        if payload["replaces"].is_string() {
            problem(409, "alreadyReplaced", "already has a replacement order", 0)
        } else {
            None
        }
    })
    .await;
    let node = site.start().await;
    site.valid(&node, "one.test").await;
    let (succeeded, output) = site.command(&node, &["cert", "renew", "One.Test"]).await;
    assert!(succeeded && output.contains("valid until"), "{output}");
    assert_eq!(site.requests(NEW_ORDER).len(), 3);
    let (succeeded, output) = site.command(&node, &["cert", "renew", "other.test"]).await;
    assert!(!succeeded && output.contains("orders no certificate"), "{output}");
}

/// The stored certificate expires later than any that Pebble issues, as after a change to a short-lived profile.
#[tokio::test]
async fn a_shorter_certificate_replaces_a_longer_one_on_every_node() {
    require!("curl", "pebble");
    let mut site = Site::new(json!({}), |_, _, _| None).await;
    let first = site.start().await;
    site.valid(&first, "one.test").await;
    stop(first).await;
    let file = site.dir.path().join("data/certificates/one.test.json");
    let mut stored: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    stored["data"]["record"]["version"] = 9_000_000_000_i64.into();
    std::fs::write(&file, stored.to_string()).unwrap();

    let first = site.start().await;
    site.config["data_dir"] = json!(site.dir.path().join("second"));
    site.config["proxy"]["redirect_bind_addr"] = free_addr().to_string().into();
    let second = Node::start(piko(), &[first.gossip], &[&site.write()]);
    second.ready().await;
    assert_eq!(site.valid(&second, "one.test").await["expires_at"], 9_000_000_000_i64);

    let (succeeded, output) = site.command(&second, &["cert", "renew", "one.test"]).await;
    assert!(succeeded, "{output}");
    for node in [&first, &second] {
        site.status(node, "one.test", |entry| entry["expires_at"].as_i64() < Some(9_000_000_000)).await;
    }
    assert_eq!(site.requests(NEW_ORDER).len(), 2);
}
