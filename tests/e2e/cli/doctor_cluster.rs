//! `piko doctor server` on a cluster that is only partly there.

use piko_test_support::client::get;
use piko_test_support::program::{Node, cluster};
use piko_test_support::{eventually, free_addr, redis, require};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::doctor::{check, doctor};
use crate::piko;

#[tokio::test]
async fn nodes_that_should_be_members_are_counted_and_named() {
    let nodes = cluster(piko(), 2, &[]).await;
    let separate = cluster(piko(), 1, &[]).await;
    let gone = free_addr();
    let admin = format!("--admin.bind-addr={}", nodes[0].admin);
    let separate = separate[0].gossip;
    for (third, state, text) in [
        (nodes[1].gossip, "good", "2 of 2 nodes".to_owned()),
        (gone, "warning", format!("2 of 3 nodes are in this node's cluster; no response from {gone}")),
        (separate, "problem", format!("not a member: {separate}")),
    ] {
        let join = format!("--cluster.join={},{},{third}", nodes[0].gossip, nodes[1].gossip);
        let (checks, _) = doctor(&["server", &admin, &join]);
        assert_eq!(check(&checks, "version").1.contains("on all nodes"), state == "good");
        let found = check(&checks, "cluster.join");
        assert!(found.0 == state && found.1.contains(&text), "{found:?}");
    }
}

#[tokio::test]
async fn a_node_that_has_not_joined_is_a_problem() {
    let gone = free_addr();
    let node = Node::start(piko(), &[gone], &[]);
    eventually("the node listens", || async { get(node.admin, "/health", &[]).await.ok() }).await;
    let (checks, _) =
        doctor(&["server", &format!("--admin.bind-addr={}", node.admin), &format!("--cluster.join={gone}")]);
    assert_eq!([check(&checks, "state of").0, check(&checks, "cluster.join").0], ["problem"; 2]);
}

#[test]
fn an_ipv6_join_address_needs_no_port() {
    let [admin, gossip] =
        ["admin", "cluster.gossip"].map(|port| format!("--{port}.bind-addr={}", free_addr()));
    let (checks, _) = doctor(&["server", &admin, &gossip, "--cluster.join=::1"]);
    assert_eq!(check(&checks, "dns ::1").0, "good");
}

/// The admin port of a node whose clock is wrong, whose packets have stopped, and which keeps refusing connections.
async fn respond(stream: TcpStream, count: u64) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await? > 2 {}
    let body = match head.split([' ', '?']).nth(1) {
        Some("/metrics") => format!(
            "piko_gossip_packet_bytes_inbound_total 9\npiko_node_time_seconds 1\n\
             piko_gossip_dropped_total{{reason=\"stranger\"}} {count}\n"
        ),
        Some("/status/cluster/nodes") => json!([{"id": "b", "status": "active"}]).to_string(),
        _ => json!({"id": "a", "links": ["b"]}).to_string(),
    };
    stream.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{body}").as_bytes()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_and_clocks_are_reported_as_they_are_now() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admin = format!("--admin.bind-addr={}", listener.local_addr().unwrap());
    let _node = AbortOnDropHandle::new(tokio::spawn(async move {
        for count in 1..=u64::MAX {
            let _ = respond(listener.accept().await.unwrap().0, count).await;
        }
    }));
    let (checks, _) = doctor(&["server", &admin]);
    let states = ["gossip by UDP", "gossip secret", "clock of b"].map(|name| check(&checks, name).0);
    assert_eq!(states, ["problem", "warning", "warning"]);
}

#[tokio::test]
async fn a_store_in_cluster_mode_is_named() {
    require!("redis-server");
    const MESSAGE: &str = "Redis Cluster is not supported";
    let addr = free_addr();
    let dir = tempfile::tempdir().unwrap();
    let settings = format!("port {}\ncluster-enabled yes\ncluster-port {}", addr.port(), free_addr().port());
    let _store = redis::run(addr, dir.path(), &settings, &[]).await;
    let file = dir.path().join("server.yaml");
    let config = json!({
        "store": {"url": format!("redis://{addr}"), "timeout": "10s"},
        "dynamic": {"store": true},
        "data_dir": dir.path().join("data"),
        "admin": {"auth": {"hmac_secret_key": crate::tokens::KEY}},
    });
    std::fs::write(&file, config.to_string()).unwrap();
    let flag = format!("--config.path={}", file.display());
    let node = Node::start(piko(), &[], &[&flag]);
    eventually("the log names it", || async { node.program.log().contains(MESSAGE).then_some(()) }).await;
    let found = check(&doctor(&["server", &flag, &format!("--admin.bind-addr={}", node.admin)]).0, "store");
    assert!(found.0 == "problem" && found.1.contains(MESSAGE), "{found:?}");
}
