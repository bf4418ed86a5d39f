//! A store that loses data. No guard may disappear.

use std::net::SocketAddr;

use piko_test_support::{free_addr, redis, require};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::*;

/// Sends an inline command, and returns the first line of the reply.
pub(super) async fn command(server: SocketAddr, line: &str) -> String {
    let mut connection = BufReader::new(TcpStream::connect(server).await.unwrap());
    connection.write_all(format!("AUTH {}\r\n{line}\r\n", Redis::PASSWORD).as_bytes()).await.unwrap();
    let mut lines = connection.lines();
    lines.next_line().await.unwrap();
    lines.next_line().await.unwrap().unwrap()
}

async fn has_entry(server: SocketAddr, name: &str) {
    eventually(&format!("the store has {name}"), || async {
        (command(server, &format!("HEXISTS piko:config endpoints/{name}")).await == ":1").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_killed_or_flushed_store_is_refilled() {
    require!("redis-server");
    let mut redis = Redis::start().await;
    let store = json!({ "url": redis.url(), "timeout": "10s" });
    let mut cluster =
        Cluster::start(2, json!({ "store": store, "dynamic": { "store": true, "interval": "100ms" } })).await;
    call(&cluster.nodes[0], "PUT /config/endpoints/shop", PRIVATE).await;
    assert_eq!(command(redis.addr, "FLUSHALL").await, "+OK");
    has_entry(redis.addr, "shop").await;

    redis.stop();
    source_error(&cluster.nodes[1], "unavailable").await;
    let refused = call_with(&cluster.nodes[1], "DELETE /config/endpoints/shop", &[], "").await;
    assert_eq!(refused.header("x-piko-error"), "store_unavailable");
    for node in &cluster.nodes {
        assert_eq!(outcome(node, "shop").await, "access_denied");
    }

    // Only a data directory has the entry now.
    for node in &mut cluster.nodes {
        node.program.kill();
    }
    cluster.nodes[0].restart();
    cluster.nodes[0].ready().await;
    assert_eq!(outcome(&cluster.nodes[0], "shop").await, "access_denied");
    let fresh = cluster.add();
    listening(fresh).await;
    source_error(fresh, "unavailable").await;
    assert_eq!(get(fresh.admin, "/ready", &[]).await.unwrap().status, 503);
    redis.restart().await;
    fresh.ready().await;
    assert_eq!(outcome(fresh, "shop").await, "access_denied");
    has_entry(redis.addr, "shop").await;
}

/// The other node would not poll for an hour.
#[tokio::test]
async fn a_node_that_starts_after_a_flush_does_not_trust_the_empty_store() {
    require!("redis-server");
    let redis = Redis::start().await;
    let mut cluster = Cluster::with_store(1, &redis, json!({})).await;
    call(&cluster.nodes[0], "PUT /config/endpoints/shop", PRIVATE).await;
    command(redis.addr, "FLUSHALL").await;
    let fresh = cluster.add();
    fresh.ready().await;
    assert_eq!(outcome(fresh, "shop").await, "access_denied");
}

#[tokio::test]
async fn a_stale_replica_neither_removes_nor_revives_an_entry() {
    require!("redis-server");
    let mut primary = Redis::start().await;
    let dir = tempfile::tempdir().unwrap();
    let addr = free_addr();
    let port = primary.addr.port();
    let password = Redis::PASSWORD;
    let config = format!(
        "port {}\nrequirepass {password}\nmasterauth {password}\nreplicaof 127.0.0.1 {port}",
        addr.port()
    );
    let _replica = redis::run(addr, dir.path(), &config, &[]).await;
    let mut cluster = Cluster::with_store(2, &primary, json!({ "dynamic": { "required": ["old"] } })).await;
    call(&cluster.nodes[0], "PATCH /config", "proxy: {endpoints: {shop: {}, old: {}}}").await;
    has_entry(addr, "old").await;
    command(addr, "REPLICAOF NO ONE").await;
    call(
        &cluster.nodes[0],
        "PUT /config",
        &format!("proxy: {{endpoints: {{shop: {PRIVATE}, blog: {PRIVATE}}}}}"),
    )
    .await;
    primary.stop();

    cluster.config["store"]["url"] = format!("redis://:{password}@{addr}").into();
    for node in 0..2 {
        assert_eq!(cluster.reload(node, |_| {}).await.status, 200);
    }
    cluster.add().ready().await;
    call(&cluster.nodes[2], "PUT /config/endpoints/wiki", "{}").await;
    for node in &cluster.nodes {
        assert_eq!([outcome(node, "shop").await, outcome(node, "blog").await], ["access_denied"; 2]);
        assert_eq!(outcome(node, "old").await, "policy_unavailable");
    }
    has_entry(addr, "blog").await;
}
