//! Checks of `cluster.join`, which lists the nodes that should be in the cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use piko_gateway::config::Config;
use serde_json::Value;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::net;
use super::report::Report;
use crate::commands::client::admin::Admin;

const NAME: &str = "cluster.join";

/// For a node that is not running.
pub(super) async fn check_reachable(report: &mut Report, config: &Config) {
    for entry in &config.cluster.join {
        let (host, port) = split(entry, config.cluster.gossip_bind().socket().port());
        let found = net::addresses(report, host, port).await;
        let hint = "check that a node is running there (gossip port, 8003); this is expected for the first node of a cluster";
        net::connects(report, &found, hint).await;
    }
    if !config.cluster.join.is_empty() {
        report.skip("gossip by UDP", "only checked while the node is running".to_owned());
    }
}

/// Compares the entries with the members that a running node knows. Returns the number of nodes that should be there.
pub(super) async fn check_members(report: &mut Report, config: &Config, admin: &Admin) -> usize {
    let Some((own, peers)) = members(admin).await else {
        report.skip(NAME, "cannot fetch the node's members".to_owned());
        return 1;
    };
    let (listed, mut silent) = resolve(&config.cluster.join, own).await;
    let bound = config.cluster.gossip_bind().socket();
    let mut attempts = JoinSet::new();
    let mut separate = Vec::new();
    for &addr in listed.difference(&peers).filter(|addr| **addr != own && !is_bound(**addr, bound)) {
        attempts.spawn(async move {
            (addr, matches!(timeout(net::TIMEOUT, TcpStream::connect(addr)).await, Ok(Ok(_))))
        });
    }
    for (addr, is_open) in BTreeSet::from_iter(attempts.join_all().await) {
        if is_open { &mut separate } else { &mut silent }.push(addr.to_string());
    }
    // A member may be listed under an address that it does not advertise.
    let outside = separate.len().saturating_sub(peers.difference(&listed).count());
    let active = peers.len() + 1;
    let expected = active + outside + silent.len();
    let mut message = format!("{active} of {expected} nodes are in this node's cluster");
    if !silent.is_empty() {
        message += &format!("; no response from {}", silent.join(", "));
    }
    let start = "start them and open their gossip port, or remove them from cluster.join";
    match (silent.is_empty(), peers.is_empty()) {
        _ if outside > 0 => report.problem(
            NAME,
            format!("{message}; reachable, but not a member: {}", separate.join(", ")),
            &format!(
                "nodes need the same cluster.secret, and each its own cluster.node_id and \
                 cluster.gossip.advertise_addr; this one advertises {own}"
            ),
        ),
        (false, true) => report.problem(NAME, message, start),
        (false, false) => report.warn(NAME, message, start),
        (true, true) => {
            report.good("gossip", "no other node is active: this one is running alone".to_owned())
        }
        (true, false) if listed.is_empty() => {}
        (true, false) => report.good(NAME, message),
    }
    expected
}

/// The gossip addresses of the node, and of the other active nodes.
async fn members(admin: &Admin) -> Option<(SocketAddr, BTreeSet<SocketAddr>)> {
    let own = admin.get("/status/gossip/nodes/local").await.ok()?;
    let all = admin.get("/status/gossip/nodes").await.ok()?;
    let addr = |node: &Value| node["addr"].as_str()?.parse().ok();
    let is_peer =
        |node: &&Value| node["id"] != own["id"] && node["left"] == false && node["unreachable"] == false;
    Some((addr(&own)?, all.as_array()?.iter().filter(is_peer).filter_map(addr).collect()))
}

/// The addresses of the entries, and the entries that have none.
async fn resolve(entries: &[String], own: SocketAddr) -> (BTreeSet<SocketAddr>, Vec<String>) {
    let mut listed = BTreeSet::new();
    let mut unresolved = Vec::new();
    for entry in entries {
        let Ok(Ok(found)) = timeout(net::TIMEOUT, lookup_host(split(entry, own.port()))).await else {
            unresolved.push(format!("{entry} (cannot resolve)"));
            continue;
        };
        // A dual-stack name lists each node twice.
        let (same, other): (Vec<_>, Vec<_>) = found.partition(|addr| addr.is_ipv4() == own.is_ipv4());
        listed.extend(if same.is_empty() { other } else { same });
    }
    (listed, unresolved)
}

/// Whether an address leads to the socket that is bound to `bound` on this machine.
fn is_bound(addr: SocketAddr, bound: SocketAddr) -> bool {
    let is_local = || bound.ip().is_unspecified() && UdpSocket::bind((addr.ip(), 0)).is_ok();
    addr.port() == bound.port() && (addr.ip() == bound.ip() || is_local())
}

/// The host and the port of an entry. The colons of an IPv6 address are not port separators.
fn split(entry: &str, default_port: u16) -> (&str, u16) {
    if entry.parse::<IpAddr>().is_err()
        && let Some((host, port)) = entry.rsplit_once(':')
        && let Ok(port) = port.parse()
    {
        return (host.trim_matches(['[', ']']), port);
    }
    (entry.trim_matches(['[', ']']), default_port)
}
