//! The shared store, against a real `redis-server`.

use piko_test_support::program::{Node, cluster};
use piko_test_support::redis::{self, Redis};
use piko_test_support::{eventually, free_addr, require};
use serde_json::json;
use tempfile::TempDir;

use crate::piko;
use crate::plugins::probe::{configure, eval, spawn_evals};

/// Starts two nodes with the probe. Each has connected to the store.
async fn start(redis: &Redis, on_error: &str) -> (Vec<Node>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let top = json!({ "store": { "url": redis.url(), "timeout": "5s", "on_error": on_error } });
    let nodes = cluster(piko(), 2, &[&configure(&dir, json!({}), top)]).await;
    wait_until_shared(&nodes, "start").await;
    (nodes, dir)
}

/// Waits until the second node reads what the first one writes.
async fn wait_until_shared(nodes: &[Node], key: &str) {
    eventually("the nodes share the store", || async {
        eval(nodes[0].proxy, &format!("kv-set {key} shared")).await;
        (eval(nodes[1].proxy, &format!("kv-get {key}")).await == "shared").then_some(())
    })
    .await;
}

async fn assert_password_is_hidden(nodes: &[Node]) {
    for node in nodes {
        // Another thread writes the log.
        let log = eventually("the recovery is logged", || async {
            Some(node.program.log()).filter(|log| log.contains("store is available again"))
        })
        .await;
        assert!(!log.contains(Redis::PASSWORD), "{log}");
    }
}

#[tokio::test]
async fn counters_and_kv_are_exact_across_nodes() {
    require!("redis-server");
    let redis = Redis::start().await;
    let (nodes, _dir) = start(&redis, "deny").await;
    let first = nodes[0].proxy;
    let second = nodes[1].proxy;
    let race = async |script: &'static str| {
        let here = spawn_evals(first, 20, script);
        let there = spawn_evals(second, 20, script);
        [here.join_all().await, there.join_all().await].concat()
    };
    for script in ["counter-add quota", "kv-increment hits"] {
        let mut counts: Vec<u32> = race(script).await.iter().map(|count| count.parse().unwrap()).collect();
        counts.sort_unstable();
        assert_eq!(counts, (1..=40).collect::<Vec<u32>>(), "{script}");
    }
    let claims = race("kv-set-if-absent nonce used").await;
    let count = |result: &str| claims.iter().filter(|claim| claim.as_str() == result).count();
    assert_eq!((count("true"), count("false")), (1, 39));
    assert_eq!(
        eval(first, "kv-get hits; kv-increment nonce; kv-delete nonce").await,
        "40; not-a-counter; ok"
    );
    assert_eq!(eval(second, "kv-get nonce").await, "none");

    assert_eq!(eval(first, "forever kv-increment loop").await, "503 plugin_failed");
    assert_eq!(eval(first, "kv-get loop").await, "64", "the call is aborted at the limit");
}

#[tokio::test]
async fn a_connection_that_was_closed_while_idle_fails_no_operation() {
    require!("redis-server");
    let mut redis = Redis::start().await;
    let (nodes, _dir) = start(&redis, "deny").await;
    redis.stop();
    redis.restart().await;
    // Until the connection counts as idle.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert_eq!(eval(nodes[0].proxy, "counter-add quota").await, "1");
}

#[tokio::test]
async fn outage_with_deny_fails_only_requests_that_need_the_store() {
    require!("redis-server");
    let mut redis = Redis::start().await;
    let (nodes, _dir) = start(&redis, "deny").await;
    redis.stop();
    for node in &nodes {
        assert_eq!(eval(node.proxy, "kv-get start; counter-add quota").await, "unavailable; unavailable");
        assert_eq!(eval(node.proxy, "counter-add quota; fail $").await, "503 plugin_backend_failed");
        assert_eq!(eval(node.proxy, "protocol").await, "http");
    }
    redis.restart().await;
    wait_until_shared(&nodes, "return").await;
    assert_password_is_hidden(&nodes).await;
}

#[tokio::test]
async fn outage_with_allow_counts_on_each_node() {
    require!("redis-server");
    let mut redis = Redis::start().await;
    let (nodes, _dir) = start(&redis, "allow").await;
    redis.stop();
    for node in &nodes {
        assert_eq!(eval(node.proxy, "counter-add quota; counter-add quota").await, "1; 2");
    }
    redis.restart().await;
    wait_until_shared(&nodes, "return").await;
    assert_eq!(eval(nodes[0].proxy, "counter-add fresh").await, "1");
    assert_eq!(eval(nodes[1].proxy, "counter-add fresh").await, "2");
    assert_password_is_hidden(&nodes).await;
}

#[tokio::test]
async fn a_store_with_a_private_ca_requires_the_client_certificate() {
    require!("redis-server");
    let dir = tempfile::tempdir().unwrap();
    let addr = free_addr();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.distinguished_name.push(rcgen::DnType::CommonName, "Store CA");
    let authority = rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap();
    let pair = rcgen::KeyPair::generate().unwrap();
    let leaf =
        rcgen::CertificateParams::new(["store.test".into()]).unwrap().signed_by(&pair, &authority).unwrap();
    let [ca, cert, key] =
        [("ca", authority.pem()), ("cert", leaf.pem()), ("key", pair.serialize_pem())].map(|(name, pem)| {
            std::fs::write(dir.path().join(name), pem).unwrap();
            dir.path().join(name)
        });
    let config = format!(
        "port 0\ntls-port {}\ntls-cert-file {cert:?}\ntls-key-file {key:?}\ntls-ca-cert-file {ca:?}",
        addr.port()
    );
    let _server = redis::run(addr, dir.path(), &config, &[]).await;
    for (tls, expected) in [
        (json!({ "root_cas": ca, "server_name": "store.test", "cert": cert, "key": key }), "1"),
        (json!({ "root_cas": ca, "server_name": "store.test" }), "unavailable"),
        (json!({ "root_cas": ca, "cert": cert, "key": key }), "unavailable"),
    ] {
        let store = json!({ "store": { "url": format!("rediss://{addr}/1"), "timeout": "10s", "tls": tls } });
        let nodes = cluster(piko(), 1, &[&configure(&dir, json!({}), store)]).await;
        assert_eq!(eval(nodes[0].proxy, "kv-increment hits").await, expected, "{tls}");
    }
}

#[tokio::test]
async fn nodes_follow_a_sentinel_failover() {
    require!("redis-server");
    let mut primary = Redis::start().await;
    let dir = tempfile::tempdir().unwrap();
    let first = primary.addr;
    let second = free_addr();
    let sentinel = free_addr();
    let password = Redis::PASSWORD;
    let of_primary = format!("{} {}", first.ip(), first.port());
    let config = format!(
        "port {}\nreplicaof {of_primary}\nmasterauth {password}\nrequirepass {password}",
        second.port()
    );
    let _replica = redis::run(second, dir.path(), &config, &[]).await;
    let command = async |addr, line: &str| {
        let text = format!("AUTH {password}\r\n{line}\r\nQUIT\r\n");
        piko_test_support::client::raw(addr, text.as_bytes()).await.unwrap()
    };
    eventually("the replica is online", || async {
        command(first, "INFO replication").await.contains("state=online").then_some(())
    })
    .await;
    let config = format!(
        "port {}\nrequirepass {password}\nsentinel monitor Main {of_primary} 1\nsentinel auth-pass Main {password}\n\
         sentinel down-after-milliseconds Main 2000\nsentinel failover-timeout Main 2000",
        sentinel.port()
    );
    let _sentinel = redis::run(sentinel, dir.path(), &config, &["--sentinel"]).await;
    let sentinels = [free_addr(), sentinel].map(|addr| format!("redis://:{password}@{addr}"));
    let store = json!({ "store": { "url": format!("redis://:{password}@Main"), "sentinels": sentinels } });
    let nodes = cluster(piko(), 2, &[&configure(&dir, json!({}), store)]).await;
    wait_until_shared(&nodes, "before").await;
    eventually("the replica has the key, and the Sentinel knows it", || async {
        let is_known = command(sentinel, "SENTINEL replicas Main").await.contains("\r\nok\r\n");
        (is_known && command(second, "KEYS *").await.contains("before")).then_some(())
    })
    .await;

    primary.stop();
    wait_until_shared(&nodes, "after").await;
    assert_eq!(eval(nodes[0].proxy, "kv-get before").await, "shared");
    assert_password_is_hidden(&nodes).await;
}

#[tokio::test]
async fn a_local_kv_needs_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let top = json!({ "store": { "url": format!("redis://{}", free_addr()), "on_error": "deny" } });
    for node in cluster(piko(), 2, &[&configure(&dir, json!({"kv": "local"}), top)]).await {
        assert_eq!(eval(node.proxy, "kv-increment hits; counter-add quota").await, "1; 1");
    }
}
