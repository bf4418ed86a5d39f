//! Policies in combination with each other, and with plugins, fallbacks and tenants.

use std::path::Path;

use piko_test_support::service::Service;
use serde_json::{Value, json};

use crate::policies::cluster::{PolicyCluster, outcome, received};

const KEY: (&str, &str) = ("x-api-key", "change-me");

fn with_plugins(endpoints: Value, plugins: Value) -> Value {
    json!({ "proxy": { "endpoints": endpoints }, "plugins": plugins })
}

/// A plugin that requires [`KEY`] on one endpoint.
fn guard(endpoint: &str) -> Value {
    let config = json!({ "keys": [{ "key": KEY.1, "tenant": "acme" }] });
    json!({ "name": "keys", "path": "builtin:api-key", "timeout": "5s", "endpoints": [endpoint], "config": config })
}

#[tokio::test]
async fn plugins_guard_the_target_of_a_route_after_a_reroute() {
    let router = json!({
        "name": "router",
        "path": "builtin:path-router",
        "timeout": "5s",
        "endpoints": ["front"],
        "config": { "routes": [{ "path": "/shop", "endpoint": "shop", "strip_prefix": true }] },
    });
    let endpoints =
        json!({ "shop": { "routes": [{ "path": "/vault", "endpoint": "vault", "strip_prefix": true }] } });
    let config = with_plugins(endpoints, json!([router, guard("vault")]));
    let cluster = PolicyCluster::start(1, &["shop", "vault"], config).await;
    assert_eq!(received(&cluster.get("front", "/shop/a", &[]).await)["name"], "shop");
    assert_eq!(cluster.get("front", "/shop/vault/a", &[]).await.status, 401);
    assert_eq!(cluster.service("vault").served(), 0);

    let seen = received(&cluster.get("front", "/shop/vault/a", &[KEY]).await);
    assert_eq!(json!([seen["name"], seen["path"]]), json!(["vault", "/a"]));
    assert_eq!(seen["headers"]["x-tenant"], json!(["acme"]));
    assert_eq!(seen["headers"]["x-forwarded-prefix"], json!(["/shop/vault"]));
}

#[tokio::test]
async fn a_fallback_keeps_its_policy_and_its_plugins() {
    let auth = Service::start("auth").await;
    let forward_auth = json!({ "url": format!("http://{}/", auth.addr), "copy_headers": ["x-user"] });
    let endpoints = json!({ "spare": {
        "access": { "any_of": [{ "forward_auth": forward_auth }] },
        "headers": { "request": { "set": { "x-env": "spare" } } },
        "max_body": "1KiB",
    } });
    let probe = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/plugins/probe.wasm");
    let probe = json!({ "name": "probe", "path": probe, "timeout": "5s", "endpoints": ["absent"] });
    let config = with_plugins(endpoints, json!([probe, guard("vault")]));
    let cluster = PolicyCluster::start(1, &["spare", "vault"], config).await;

    let headers = [("x-on-request", "set-fallbacks vault,spare idempotent"), ("x-user", "forged")];
    let seen = received(&cluster.get("absent", "/", &headers).await);
    assert_eq!(seen["name"], "spare");
    assert!(seen["headers"]["x-user"].is_null(), "{seen}");
    assert_eq!(seen["headers"]["x-piko-auth-method"], json!(["forward_auth"]));
    assert_eq!(seen["headers"]["x-env"], json!(["spare"]));
    assert_eq!(cluster.send("POST", "absent", "/", &headers, 2048).await.status, 413);
    assert_eq!(cluster.service("vault").served(), 0);
}

#[tokio::test]
async fn another_spelling_does_not_skip_to_a_public_route() {
    let config = json!({ "proxy": { "endpoints": { "shop": {
        "access": { "any_of": [{ "ips": ["10.8.0.0/16"] }] },
        "routes": [{ "path": "/admin", "endpoint": "app" }, { "path": "/", "endpoint": "app", "public": true }],
    } } } });
    let cluster = PolicyCluster::start(1, &["app"], config).await;
    assert_eq!(outcome(&cluster.get("shop", "/admin", &[]).await), (403, "access_denied"));
    for path in ["/ADMIN", "/admin;a/b", "/admin./b"] {
        assert_eq!(outcome(&cluster.get("shop", path, &[]).await), (400, "ambiguous_path"), "{path}");
    }
    assert_eq!(cluster.get("shop", "/administrator", &[]).await.status, 200);
}

#[tokio::test]
async fn an_internal_endpoint_meets_the_rules_of_an_unknown_one() {
    let config = json!({ "proxy": { "endpoints": {
        "*": { "routes": [{ "path": "/robots.txt", "respond": { "status": 200 } }] },
        "int-*": { "internal": true },
        "int-db": {
            "access": { "any_of": [{ "ips": ["10.8.0.0/16"] }] },
            "routes": [{ "path": "/version", "public": true, "respond": { "status": 200 } }],
        },
    } } });
    let cluster = PolicyCluster::start(1, &["int-db"], config).await;
    for path in ["/", "/robots.txt", "/version"] {
        let internal = cluster.get("int-db", path, &[]).await;
        let unknown = cluster.get("absent", path, &[]).await;
        assert_eq!(outcome(&internal), outcome(&unknown), "{path}");
    }
}

#[tokio::test]
async fn a_request_for_a_tenant_does_not_reach_the_default_tenant() {
    let config = json!({ "proxy": {
        "auth": { "hmac_secret_key": "a-secret-of-at-least-32-bytes-000" },
        "endpoints": { "shop": { "routes": [{ "path": "/", "public": true }] } },
    } });
    let cluster = PolicyCluster::start(1, &["shop"], config).await;
    let headers = [("x-piko-tenant-id", "acme"), ("authorization", "Bearer expired")];
    assert_eq!(cluster.get("shop", "/", &headers).await.status, 401);
    assert_eq!(cluster.service("shop").served(), 0);
    assert_eq!(cluster.get("shop", "/", &[]).await.status, 200);
}
