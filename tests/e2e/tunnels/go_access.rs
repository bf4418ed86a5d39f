//! Tokens, tenants, policies and plugins on Go Piko's wire protocol.

use std::time::UNIX_EPOCH;

use piko_test_support::client::{get, send};
use piko_test_support::eventually;
use piko_test_support::go_agent::{GoAgent, upgrade};
use piko_test_support::program::{Node, cluster, run};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::piko;
use crate::plugins::probe::Probe;
use crate::policies::cluster::{outcome, received};
use crate::tokens::{KEY, sign};
use crate::tunnels::go_tunnels::{RECONNECT, dial, fetch, listen, logged};

const NOT_TCP: &str = "400: endpoint serves HTTP, not TCP connections";

fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}\r\n")
}

/// Writes the configuration and returns its flag.
fn configure(dir: &TempDir, config: Value) -> String {
    let file = dir.path().join("piko.yaml");
    std::fs::write(&file, config.to_string()).unwrap();
    format!("--config.path={}", file.display())
}

async fn refusal(node: &Node, endpoint: &str, headers: &str) -> String {
    // No stream is ever opened, so the service's address does not matter.
    GoAgent::listen(node.upstream, endpoint, headers, node.admin).await.err().expect("a refusal")
}

#[tokio::test]
async fn refusals_precede_the_upgrade_and_expiry_closes_the_tunnel() {
    let node = cluster(piko(), 1, &[&format!("--upstream.auth.hmac-secret-key={KEY}")]).await.remove(0);
    let valid = bearer(&sign(json!({ "piko": { "endpoints": ["app"] } })));
    assert_eq!(refusal(&node, "app", "").await, "401: missing authorization");
    assert_eq!(refusal(&node, "app", &bearer("a.b.c")).await, "401: invalid token");
    assert_eq!(refusal(&node, "other", &valid).await, "401: endpoint not permitted");
    assert!(refusal(&node, "a%20b", &valid).await.starts_with("400: an endpoint name"));
    let foreign = format!("{valid}origin: https://example.org\r\n");
    assert_eq!(refusal(&node, "app", &foreign).await, "403: origin not permitted");
    let plain = upgrade(node.upstream, "/piko/v1/upstream/app", &valid).await;
    assert_eq!(plain.unwrap_err(), "426: expected a WebSocket");

    let expiry = UNIX_EPOCH.elapsed().unwrap().as_secs() + 8;
    let expiring = bearer(&sign(json!({ "exp": expiry, "piko": { "endpoints": ["app"] } })));
    let agent = GoAgent::listen(node.upstream, "app", &expiring, node.admin).await.unwrap();
    assert_eq!(agent.closed().await, RECONNECT);
    // The reason would differ if the tunnel had been drained ahead of the expiry.
    logged(&node, "token expired").await;
    node.upstreams(0).await;
}

/// After DNS rebinding, a page's `Origin` and `Host` name the same site.
#[tokio::test]
async fn a_page_cannot_connect_as_either_kind_of_agent() {
    let node = cluster(piko(), 1, &[]).await.remove(0);
    for path in ["/piko/v1/upstream/app", piko_tunnel::handshake::TUNNEL_PATH] {
        let headers = [
            ("host", "rebound.test"),
            ("origin", "http://rebound.test"),
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
        ];
        let response = get(node.upstream, path, &headers).await.unwrap();
        assert_eq!(
            (response.status, response.header("x-piko-error")),
            (403, "endpoint_not_permitted"),
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_tenant_has_its_own_endpoints_and_limit() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start("acme").await;
    let config = json!({
        "upstream": { "tenants": [{ "id": "acme", "auth": { "hmac_secret_key": KEY } }] },
        "proxy": { "tenants": { "acme": { "domains": ["acme.example.com"] } } },
        // A tenant may have a quarter.
        "cluster": { "max_endpoints_per_node": 8 },
    });
    let node = cluster(piko(), 1, &[&configure(&dir, config)]).await.remove(0);
    let headers =
        bearer(&sign(json!({ "piko": { "endpoints": ["a", "b", "c"] } }))) + "x-piko-tenant-id: acme\r\n";
    let _a = GoAgent::listen(node.upstream, "a", &headers, service.addr).await.unwrap();
    let _b = GoAgent::listen(node.upstream, "b", &headers, service.addr).await.unwrap();
    assert_eq!(refusal(&node, "c", &headers).await, "429: a tenant has at most 2 endpoints on a node");
    let response = get(node.proxy, "/", &[("host", "a.acme.example.com")]).await.unwrap();
    assert_eq!(received(&response)["name"], "acme");
    assert_eq!(outcome(&fetch(&node, "a", "/").await), (502, "endpoint_unknown"));
}

#[tokio::test]
async fn kick_and_revocation_close_the_tunnel() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start("go").await;
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let key = path("key");
    let admin = path("admin");
    let device = path("device");
    std::fs::write(&key, KEY).unwrap();
    std::fs::write(&admin, sign(json!({}))).unwrap();
    assert!(run(piko(), &["token", "new", "-k", &key, "-e", "app", "--out", &device]).status.success());
    let auth = json!({ "auth": { "hmac_secret_key": KEY } });
    let config = json!({ "upstream": auth, "admin": auth, "data_dir": path("data") });
    let node = Node::start(piko(), &[], &[&configure(&dir, config)]);
    let operator = format!("Bearer {}", sign(json!({})));
    let operator = [("authorization", operator.as_str())];
    eventually("the node is ready", || async {
        get(node.admin, "/ready", &operator).await.ok().filter(|response| response.status == 200)
    })
    .await;

    let token = bearer(std::fs::read_to_string(&device).unwrap().trim());
    let agent = GoAgent::listen(node.upstream, "app", &token, service.addr).await.unwrap();
    assert_eq!(fetch(&node, "app", "/").await.status, 200);
    let tunnels = received(&get(node.admin, "/status/upstream/tunnels", &operator).await.unwrap());
    let kick = format!("/tunnels/kick?id={}", tunnels[0]["id"]);
    assert_eq!(send(node.admin, "POST", &kick, &operator, "".into()).await.unwrap().status, 200);
    assert_eq!(agent.closed().await, RECONNECT);

    let agent = GoAgent::listen(node.upstream, "app", &token, service.addr).await.unwrap();
    let url = format!("--server.url=http://{}", node.admin);
    let output = run(piko(), &["token", "revoke", &device, &url, "--token-file", &admin]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(agent.closed().await, RECONNECT);
    assert_eq!(refusal(&node, "app", &token).await, "401: revoked token");
}

#[tokio::test]
async fn tcp_cannot_bypass_a_policy_on_any_node_and_follows_reloads() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start("go").await;
    let policy = |app: Value| configure(&dir, json!({ "proxy": { "endpoints": { "app": app } } }));
    let nodes = cluster(piko(), 2, &[&policy(json!({ "max_body": "1KiB" }))]).await;
    let _agent = listen(&nodes[0], "app", service.addr).await;
    nodes[1].routes("app", 200).await;
    for node in &nodes {
        assert_eq!(dial(node, "app").await.unwrap_err(), NOT_TCP);
    }
    logged(&nodes[0], "proxy.endpoints.app.protocol").await;

    for (app, http, has_tcp) in [
        (json!({ "max_body": "1KiB", "protocol": "any" }), 200, true),
        (json!({ "protocol": "tcp" }), 400, true),
        (json!({ "max_body": "1KiB" }), 200, false),
    ] {
        policy(app);
        nodes[0].program.signal("HUP");
        for node in &nodes {
            node.routes("app", http).await;
            eventually("TCP follows the reload", || async {
                (dial(node, "app").await.is_ok() == has_tcp).then_some(())
            })
            .await;
        }
        nodes[0].upstreams(1).await;
    }
}

#[tokio::test]
async fn plugins_admit_the_listener_and_are_not_bypassed() {
    let top = json!({ "proxy": { "endpoints": { "den*": { "protocol": "tcp" } } } });
    let p = Probe::start_with(json!({ "config": "on-listen" }), top).await;
    assert_eq!(refusal(&p.node, "denied", "").await, "403: no tcp listeners from 127.0.0.1");
    assert_eq!(refusal(&p.node, "flaky", "").await, "503: a plugin failed");

    let _agent = listen(&p.node, "app", p.two.addr).await;
    let response = p.get("/", &[("x-piko-endpoint", "app"), ("x-on-request", "protocol; respond")]).await;
    assert_eq!((response.status, p.two.served()), (203, 0));
    assert_eq!(dial(&p.node, "app").await.unwrap_err(), NOT_TCP);
}
