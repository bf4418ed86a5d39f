//! Tenant isolation: the same endpoint name in two tenants is two endpoints, on every node and for every selector.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::join_all;
use piko_test_support::client::get;
use piko_test_support::eventually;
use piko_test_support::program::{Node, agent, cluster};
use piko_test_support::service::Service;
use serde_json::{Value, json};

use crate::piko;
use crate::tokens::sign_with;

const CLIENTS: &str = "the-clients-secret-of-32-bytes-00";
const ACME: &str = "the-secret-of-acme-of-32-bytes-00";
const OTHER: &str = "the-secret-of-other-of-32-bytes-0";
/// Client secret of the tenant that has its own keys.
const OWN: &str = "the-own-clients-secret-of-32-bytes";

fn shop(more: Value) -> Value {
    let mut piko = json!({ "endpoints": ["shop"] });
    for (name, value) in more.as_object().unwrap() {
        piko[name] = value.clone();
    }
    json!({ "piko": piko })
}

/// Writes a configuration with two tenants. Clients of `other` have their own keys.
fn config(dir: &Path) -> String {
    let auth = |secret: &str| json!({ "hmac_secret_key": secret });
    let config = json!({
        "upstream": { "tenants": [
            { "id": "acme", "auth": auth(ACME) },
            { "id": "other", "auth": auth(OTHER) },
        ]},
        "proxy": {
            "auth": auth(CLIENTS),
            "tenants": {
                "acme": { "domains": ["acme.example.com"] },
                "other": { "domains": ["other.example.com"], "auth": auth(OWN) },
            },
        },
    });
    let file = dir.join("piko.yaml");
    std::fs::write(&file, config.to_string()).unwrap();
    format!("--config.path={}", file.display())
}

/// Sends a request. Returns the status, and the service's name or the error code.
async fn request(node: &Node, secret: &str, claims: Value, headers: &[(&str, &str)]) -> (u16, String) {
    let bearer = format!("Bearer {}", sign_with(secret, claims));
    let headers = [&[("authorization", bearer.as_str())], headers].concat();
    let response = get(node.proxy, "/", &headers).await.unwrap();
    let name = serde_json::from_slice::<Value>(&response.body).unwrap_or_default()["name"].clone();
    let name = name.as_str().unwrap_or(response.header("x-piko-error")).to_owned();
    (response.status, name)
}

#[tokio::test]
async fn tenants_with_the_same_endpoint_name_are_isolated() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster(piko(), 2, &[&config(dir.path())]).await;
    let of_acme = Service::start("acme").await;
    let of_other = Service::start("other").await;
    let listen = |node: &Node, tenant: &str, secret: &str, service: &Service| {
        let tenant = format!("--connect.tenant-id={tenant}");
        let token = sign_with(secret, shop(json!({})));
        let flags = [tenant.as_str(), "--connect.token", &token];
        agent(piko(), node.upstream, &format!("shop/{}", service.addr), &flags)
    };
    let acme = listen(&nodes[0], "acme", ACME, &of_acme);
    let _other = listen(&nodes[1], "other", OTHER, &of_other);
    let reaches = async |node: &Node, secret: &str, claims: Value, headers: &[(&str, &str)]| {
        let mut seen = BTreeSet::new();
        for _ in 0..10 {
            seen.insert(request(node, secret, claims.clone(), headers).await);
        }
        seen
    };
    let only = |status, name: &str| BTreeSet::from([(status, name.to_owned())]);
    let header = [("x-piko-endpoint", "shop")];
    for node in &nodes {
        for (claims, headers) in [
            // Selected by the token.
            (shop(json!({ "tenant": "acme" })), &header[..]),
            // Selected by the domain, with the endpoint in the host or in a header.
            (shop(json!({ "tenants": ["acme"] })), &[("host", "shop.acme.example.com")]),
            (shop(json!({ "tenant": "acme" })), &[("host", "acme.example.com"), header[0]]),
            // Selected by the header, if the token permits it.
            (shop(json!({ "tenants": ["acme"] })), &[("x-piko-tenant-id", "acme"), header[0]]),
        ] {
            eventually("acme is reached", || async {
                (request(node, CLIENTS, claims.clone(), headers).await.0 == 200).then_some(())
            })
            .await;
            assert_eq!(reaches(node, CLIENTS, claims, headers).await, only(200, "acme"), "{headers:?}");
        }
        // A tenant with its own keys accepts no other tokens.
        let domain = [("host", "shop.other.example.com")];
        eventually("other is reached", || async {
            (request(node, OWN, shop(json!({})), &domain).await.0 == 200).then_some(())
        })
        .await;
        assert_eq!(reaches(node, OWN, shop(json!({})), &domain).await, only(200, "other"));
        let claimed = shop(json!({ "tenant": "other" }));
        assert_eq!(request(node, CLIENTS, claimed.clone(), &domain).await, (401, "invalid_token".into()));
        assert_eq!(request(node, CLIENTS, claimed, &header).await, (401, "invalid_token".into()));
        assert_eq!(request(node, OTHER, shop(json!({})), &domain).await, (401, "invalid_token".into()));
        // Neither a header nor a domain can select a tenant that the token does not name.
        let plain = || shop(json!({}));
        assert_eq!(request(node, CLIENTS, plain(), &header).await, (502, "endpoint_unknown".into()));
        let named = [("x-piko-tenant-id", "acme"), header[0]];
        assert_eq!(request(node, CLIENTS, plain(), &named).await, (401, "unknown_tenant".into()));
        let domain = [("host", "shop.acme.example.com")];
        assert_eq!(request(node, CLIENTS, plain(), &domain).await, (403, "endpoint_not_permitted".into()));
        let slash = [("x-piko-endpoint", "acme/shop")];
        assert_eq!(request(node, CLIENTS, plain(), &slash).await, (400, "invalid_endpoint".into()));
        let nodes = node.status("/status/cluster/nodes").await;
        assert_eq!(
            nodes.as_array().unwrap().iter().map(|n| n["endpoints"].as_u64().unwrap()).sum::<u64>(),
            2
        );
    }
    assert_eq!(nodes[0].status("/status/upstream/endpoints").await, json!({ "acme/shop": 1 }));
    assert_eq!(nodes[1].status("/status/upstream/endpoints").await, json!({ "other/shop": 1 }));

    // Without acme's agent, its requests do not fall through to another tenant.
    drop(acme);
    for node in &nodes {
        eventually("acme is gone", || async {
            (request(node, CLIENTS, shop(json!({ "tenant": "acme" })), &header).await.0 == 502).then_some(())
        })
        .await;
        // Send concurrently, because each waits a second for the agent to reconnect.
        let requests = (0..10).map(|_| request(node, CLIENTS, shop(json!({ "tenant": "acme" })), &header));
        let gone: BTreeSet<_> = join_all(requests).await.into_iter().collect();
        assert_eq!(gone, only(502, "no_upstream"));
    }
}

/// Peers accept a limited number of endpoints per node. One tenant must not use them all.
#[tokio::test]
async fn one_tenant_cannot_exhaust_the_endpoint_limit() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(piko(), &[], &[&config(dir.path()), "--cluster.max-endpoints-per-node=4"]);
    node.ready().await;
    let service = Service::start("one").await;
    let listen = |tenant: &str, secret: &str, endpoints: &[&str]| {
        let claims = json!({ "piko": { "endpoints": endpoints } });
        let tenant = format!("--connect.tenant-id={tenant}");
        let token = sign_with(secret, claims);
        let listeners: Vec<_> = endpoints.iter().map(|name| format!("{name}/{}", service.addr)).collect();
        agent(piko(), node.upstream, &listeners.join(","), &[&tenant, "--connect.token", &token])
    };
    let acme = listen("acme", ACME, &["a", "b"]);
    eventually("acme has its share", || async { acme.log().contains("at most 1 endpoints").then_some(()) })
        .await;
    let _other = listen("other", OTHER, &["c"]);
    eventually("the other tenant has its own", || async {
        let endpoints = node.status("/status/upstream/endpoints").await;
        (endpoints["other/c"] == 1).then_some(())
    })
    .await;
}
