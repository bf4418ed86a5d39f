//! What the JSON body of an error tells a client about its request.

use piko_test_support::client::get;
use piko_test_support::program::Node;
use serde_json::{Value, json};

use crate::piko;
use crate::tokens::{KEY, token_for};

#[tokio::test]
async fn an_error_repeats_only_what_the_client_has_named() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = json!({ "proxy": {
        "domains": ["example.com"],
        "tenants": { "secret-tenant": { "domains": ["customer.test"] } },
        "endpoints": {
            "secret-shop": { "hosts": ["www.example.org"] },
            "front": { "routes": [{ "path": "/", "endpoint": "secret-backend" }] },
        },
    } });
    std::fs::write(file.path(), config.to_string()).unwrap();
    let node = Node::start(piko(), &[], &[&format!("--config.path={}", file.path().display())]);
    node.ready().await;
    for (host, named, code, endpoint) in [
        ("piko_backend:8000", None, "missing_endpoint", None),
        ("typo.example.com", None, "endpoint_unknown", Some("typo")),
        ("localhost", Some("Typo"), "endpoint_unknown", Some("Typo")),
        ("app.customer.test", None, "endpoint_unknown", Some("app")),
        ("www.example.org", None, "endpoint_unknown", None),
        ("front.example.com", None, "endpoint_unknown", None),
        ("localhost", Some("front"), "endpoint_unknown", None),
    ] {
        let headers =
            Vec::from_iter([("host", host)].into_iter().chain(named.map(|name| ("x-piko-endpoint", name))));
        let response = get(node.proxy, "/", &headers).await.unwrap();
        let body: Value = serde_json::from_slice(&response.body).unwrap();
        assert_eq!((body["code"].as_str(), body["host"].as_str()), (Some(code), Some(host)), "{body}");
        assert_eq!(body["endpoint"].as_str(), endpoint, "{body}");
        assert!(body["hint"].as_str().unwrap().contains("Host header"), "{body}");
        assert!(body["error"].is_string() && body["request_id"].is_string(), "{body}");
        assert!(!response.text().contains("secret"), "{body}");
    }
}

#[tokio::test]
async fn a_handshake_with_a_tenants_token_is_refused_without_its_id() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let config = json!({
        "proxy": { "tenants": { "acme": { "domains": ["acme.test"] } } },
        "upstream": { "tenants": [{ "id": "acme", "auth": { "hmac_secret_key": KEY } }] },
    });
    std::fs::write(file.path(), config.to_string()).unwrap();
    let node = Node::start(piko(), &[], &[&format!("--config.path={}", file.path().display())]);
    node.ready().await;
    for (token, code) in
        [(token_for(&["shop"]), "missing_endpoint"), ("foreign".to_owned(), "endpoint_unknown")]
    {
        let headers = [("host", "shop.acme.test"), ("authorization", &format!("Bearer {token}"))];
        let response = get(node.proxy, piko_tunnel::handshake::TUNNEL_PATH, &headers).await.unwrap();
        assert_eq!(response.header("x-piko-error"), code);
    }
}
