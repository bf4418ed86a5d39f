//! Tests of a node that ends without a shutdown.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::net::SocketAddr;
use std::num::NonZero;

use piko_test_support::{eventually, free_addr};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;

use super::*;

fn config() -> Value {
    let port = || json!({ "bind_addr": free_addr() });
    json!({ "proxy": port(), "upstream": port(), "admin": port(), "cluster": { "gossip": port(), "peer": port() } })
}

fn workers() -> Arc<Workers> {
    Workers::start(NonZero::<usize>::MIN).unwrap()
}

async fn start(config: &Value, workers: &Arc<Workers>) -> Result<Node, StartError> {
    let config = serde_yaml::from_str(&config.to_string()).unwrap();
    Node::start(config, workers.clone(), Traces::default()).await
}

async fn wait_until_closed(addr: SocketAddr) {
    eventually("the port to close", || async { TcpStream::connect(addr).await.err() }).await;
}

#[tokio::test]
async fn a_dropped_node_closes_its_ports_and_stops_its_tasks() {
    let workers = workers();
    let node = start(&config(), &workers).await.unwrap();
    let background = node.parts.background.clone();
    let LocalAddrs { proxy, upstream, admin, peer, .. } = node.local;
    for addr in [proxy, upstream, admin, peer] {
        TcpStream::connect(addr).await.unwrap();
    }

    drop(node);

    assert!(background.stop.is_cancelled());
    for addr in [proxy, upstream, admin, peer] {
        wait_until_closed(addr).await;
    }
}

/// Linux lets two sockets bind one address while neither listens, so this start fails only at its last step.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_failed_start_closes_its_ports_and_keeps_undelivered_events() {
    let data_dir = tempfile::tempdir().unwrap();
    let spool = data_dir.path().join("webhooks.json");
    let url = format!("http://{}/events", free_addr());
    let record = json!({
        "id": "evt_1", "type": "config.changed", "timestamp": "2027-01-04T18:14:51.411Z", "node": "a", "data": {},
    });
    let undelivered = json!([{ "webhook": hex::encode(Sha256::digest(&url)), "records": [record] }]);
    std::fs::write(&spool, json!({ "format": 1, "data": undelivered }).to_string()).unwrap();
    let mut config = config();
    config["upstream"] = config["proxy"].clone();
    config["data_dir"] = json!(data_dir.path());
    config["events"] = json!({ "webhooks": [{ "url": url, "secret": "s".repeat(32) }] });

    let workers = workers();
    let error = start(&config, &workers).await.err().unwrap();

    assert!(matches!(error, StartError::Bind { key: "upstream.bind_addr", .. }), "{error}");
    assert!(std::fs::read_to_string(&spool).unwrap().contains("evt_1"));
    wait_until_closed(config["admin"]["bind_addr"].as_str().unwrap().parse().unwrap()).await;
}
