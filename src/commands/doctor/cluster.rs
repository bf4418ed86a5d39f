//! Checks of a running node and of the members that it knows.

use std::collections::{BTreeMap, BTreeSet};

use piko_units::unix_time;
use serde_json::Value;

use super::report::Report;
use super::scrape::{sum, version};
use super::{gossip, net};
use crate::commands::client::admin::Admin;

/// Gauges that are 1 during a fault: the series, what it means, and its alert. With these, a node serves nobody.
const OUTAGES: [(&str, &str, &str); 2] = [
    (
        "piko_node_phase{phase=\"starting\"}",
        "is not ready: it waits for its cluster, keys or policies",
        "PikoNodeNotReady",
    ),
    ("piko_node_address_lost", "advertises an address that its machine no longer has", "PikoAddressLost"),
];
/// With these, it still serves.
const DEGRADATIONS: [(&str, &str, &str); 3] = [
    ("piko_node_phase{phase=\"drained\"}", "is drained", "PikoNodeDrained"),
    ("piko_config_reload_failed", "refused its last reload", "PikoReloadFailed"),
    ("piko_node_revocations_unsaved", "has not saved its revocations", "PikoRevocationsUnsaved"),
];

/// Checks peer links, gossip and versions as seen by the running node. `listed` is the number of nodes by `cluster.join`.
pub(super) async fn check(report: &mut Report, admin: &Admin, nodes: &[Value], listed: usize) {
    let field = |node: &Value, key: &str| node[key].as_str().unwrap_or_default().to_owned();
    let local = admin.get("/status/cluster/nodes/local").await.unwrap_or_default();
    let own = field(&local, "id");
    let others: Vec<_> = nodes.iter().filter(|node| field(node, "id") != own).collect();
    let linked = local["links"].as_array().cloned().unwrap_or_default();
    let mut active = BTreeSet::new();
    for node in &others {
        let id = field(node, "id");
        let status = field(node, "status");
        match status.as_str() {
            "active" if !active.insert(id.clone()) => report.problem(
                &format!("peer {id}"),
                "two active nodes have this ID".to_owned(),
                "give each node its own cluster.node_id",
            ),
            "active" if linked.contains(&node["id"]) => {
                report.good(&format!("peer {id}"), "active, and the link is up".to_owned());
            }
            "active" => report.problem(
                &format!("peer {id}"),
                "active in gossip, but the link is down".to_owned(),
                "open its peer port (8004/TCP) to this node; see PikoLinkDown in docs/operate/alerts.md",
            ),
            "unreachable" => report.warn(
                &format!("peer {id}"),
                "does not respond to gossip, and did not announce that it was leaving".to_owned(),
                "if it is running, open 8003 (TCP and UDP) and 8004 between the two nodes",
            ),
            _ => {}
        }
    }
    let Some(metrics) = check_node(report, admin, &own).await else { return };
    gossip::check(report, admin, &metrics, !active.is_empty()).await;
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    versions.entry(version(&metrics)).or_default().push(own);
    for id in active {
        let Some(metrics) = check_node(report, admin, &id).await else { continue };
        versions.entry(version(&metrics)).or_default().push(id);
    }
    let expected = 1 + others.iter().filter(|node| field(node, "status") != "left").count();
    check_versions(report, versions, expected.max(listed));
}

/// `versions` has the IDs of the nodes that responded.
fn check_versions(report: &mut Report, versions: BTreeMap<String, Vec<String>>, expected: usize) {
    let scope = match versions.values().map(Vec::len).sum::<usize>() {
        responded if responded < expected => format!("{responded} of {expected}"),
        _ => "all".to_owned(),
    };
    let ours = env!("CARGO_PKG_VERSION").to_owned();
    match versions.len() {
        1 if versions.contains_key(&ours) => report.good("version", format!("{ours}, on {scope} nodes")),
        1 => {
            let running = versions.into_keys().next().unwrap_or_default();
            report.warn("version", format!("this program is {ours}, the node runs {running}"), "restart it");
        }
        _ => {
            let each = versions.iter().map(|(version, nodes)| format!("{version}: {}", nodes.join(", ")));
            let summary = each.collect::<Vec<_>>().join("; ");
            report.warn(
                "version",
                format!("nodes run different versions: {summary}"),
                "finish the upgrade; see docs/guides/upgrades.md",
            );
        }
    }
}

/// Reports a node's lasting faults and its clock. Returns its metrics, if it responds.
async fn check_node(report: &mut Report, admin: &Admin, id: &str) -> Option<String> {
    let now = || unix_time().as_secs_f64();
    let runbook = |alert: &str| format!("see {alert} in docs/operate/alerts.md");
    let name = format!("state of {id}");
    let before = now();
    let response = admin.text("/metrics", &[("forward", id)]).await;
    let failed = |e: anyhow::Error| report.warn(&name, format!("did not respond: {e:#}"), "see its log");
    let metrics = response.map_err(failed).ok()?;
    let is_present = |(series, ..): &(&str, &str, &str)| sum(&metrics, series) > 0.0;
    for (_, message, alert) in OUTAGES.into_iter().filter(is_present) {
        report.problem(&name, message.to_owned(), &runbook(alert));
    }
    for (_, message, alert) in DEGRADATIONS.into_iter().filter(is_present) {
        report.warn(&name, message.to_owned(), &runbook(alert));
    }
    // Nodes up to 0.5.0 do not report their time.
    let time = sum(&metrics, "piko_node_time_seconds");
    for (skew, direction) in [(before - time, "behind"), (time - now(), "ahead of")] {
        if time > 0.0 && skew > net::MAX_SKEW.as_secs_f64() {
            let message = format!("{skew:.0} s {direction} this machine's");
            report.warn(&format!("clock of {id}"), message, &runbook("PikoClockSkew"));
        }
    }
    Some(metrics)
}
