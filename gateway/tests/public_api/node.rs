//! Items at the crate root.

#![allow(deprecated, reason = "released names stay guarded after a rename")]

use std::error::Error;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use piko_auth::KeyError;
use piko_gateway::config::Config;
use piko_gateway::{LocalAddrs, Node, Order, ReloadReport, ReloadResult, StartError, Workers, is_taken};
use piko_plugin_host::{HostError, ReloadCounts};
use piko_telemetry::traces::Traces;
use piko_wire::{EndpointKey, InvalidNode};
use serde::Serialize;
use tokio::sync::oneshot;

fields! {
    LocalAddrs {
        proxy: SocketAddr,
        upstream: SocketAddr,
        admin: SocketAddr,
        gossip: SocketAddr,
        peer: SocketAddr,
    }
    ReloadReport { loaded_plugins: usize, needs_restart: Vec<String> }
}

variants! {
    StartError {
        Bind { key: &'static str, addr: String, source: io::Error },
        Serve(io::Error),
        Opens(&'static str),
        Secret { key: String, source: _ },
        Id(InvalidNode),
        Key(KeyError),
        Tls(_),
        Pages(_),
        Plugin(HostError),
        Cluster(_),
    }
    Order { Reload(oneshot::Sender<ReloadResult>) }
}

implements! {
    LocalAddrs => [Copy + Debug + Send + Sync];
    StartError => [Error + Send + Sync];
    Order => [Debug + Send + Sync];
    ReloadReport => [Clone + Debug + Eq + Serialize + Send + Sync];
}

implements! {
    Node, Workers => [Send + Sync];
    StartError => [From<io::Error> + From<InvalidNode> + From<KeyError> + From<HostError>];
}

signatures! {
    Node::id => fn(&Node) -> &str;
    Node::record_reload => fn(&Node, &ReloadResult);
    Node::local => fn(&Node) -> &LocalAddrs;
    StartError::is_config => fn(&StartError) -> bool;
    Workers::start => fn(NonZero<usize>) -> io::Result<Arc<Workers>>;
    is_taken => fn(&str) -> bool;
}

async fn lifecycle(config: Config, workers: Arc<Workers>, traces: Traces, endpoint: &EndpointKey) {
    let started: Result<Node, StartError> = Node::start(config.clone(), workers, traces).await;
    let Ok(node) = started else { return };
    let _joined: Result<usize, StartError> = node.join().await;
    node.be_ready().await;
    node.knows(endpoint).await;
    let _order: Order = node.order().await;
    let _reloaded: Result<ReloadCounts, StartError> = node.reload(config).await;
    node.shutdown().await;
}

fn reload_result(result: ReloadResult) -> Result<ReloadReport, String> {
    result
}

/// These types are not exported, but their members are reachable through public items.
async fn unnameable_types(error: &StartError, workers: &Workers) {
    if let StartError::Tls(tls) = error {
        let _key: &'static str = tls.key;
    }
    for heartbeat in workers.hearts() {
        let _name: &str = heartbeat.name();
        let _late: bool = heartbeat.late(Duration::ZERO);
        Arc::clone(heartbeat).beat().await;
    }
}

#[test]
fn plugins_are_reloadable_and_listen_addresses_are_not() {
    assert!(is_taken("plugins"));
    assert!(!is_taken("proxy.bind_addr"));
}
