//! Node checks. A running node is queried for the state of the cluster. Otherwise its ports must be free and its join
//! addresses reachable.

use std::collections::BTreeMap;
use std::time::Duration;

use piko_gateway::config::Config;
use piko_net::tls::ClientTlsConfig;
use piko_units::ConfigSpec as _;
use serde_json::Value;

use super::report::Report;
use super::{common, dynamic, hosts, logins, net, public};
use crate::commands::client::admin::Admin;
use crate::commands::client::error::ClientError;
use crate::commands::support::preflight::Preflight;

/// Default port of a join address.
const GOSSIP_PORT: u16 = 8003;

/// Runs all checks for a node with this configuration. `idle_time` enables the idle timeout check.
pub(super) async fn check(config: &Config, idle_time: Option<Duration>) -> Report {
    let mut report = Report::default();
    let admin = admin(config);
    let result = admin.get("/status/cluster/nodes").await;
    let (nodes, running) = match &result {
        Ok(nodes) => (nodes.as_array().cloned(), nodes.is_array()),
        // Any other response comes from a program that holds the node's port.
        Err(e) => (
            None,
            matches!(e.downcast_ref::<ClientError>(), Some(ClientError::Status { message, status, .. })
            if !message.is_empty() && matches!(status.as_u16(), 401 | 403 | 421 | 429 | 503)),
        ),
    };
    common::check(&mut report, &Preflight::for_server(config).with_ports_held(running), true);
    common::startup(&mut report, startup(config).await);
    config.warnings().into_iter().for_each(|warning| report.warn("configuration", warning, ""));
    match (&result, nodes) {
        (_, Some(nodes)) => {
            report.good("node", format!("running; its admin port at {} responds", admin.url));
            cluster(&mut report, &admin, &nodes).await;
        }
        (Err(e), None) if running => report.warn(
            "node",
            format!("the admin port responds, but not with the cluster state: {e:#}"),
            "set PIKO_STATUS_TOKEN to an admin token, or check whether another program uses the port",
        ),
        _ => report.skip("node", format!("not running here: no node responds at {}", admin.url)),
    }
    join(&mut report, config, running).await;
    hosts::check(&mut report, &config.proxy, running.then_some(&admin)).await;
    dynamic::check(&mut report, config, running.then_some(&admin)).await;
    logins::check(&mut report, &config.proxy).await;
    public::check(&mut report, config, idle_time).await;
    report
}

async fn startup(config: &Config) -> anyhow::Result<()> {
    crate::traces::new(&config.traces)?;
    #[cfg(unix)]
    if let Some(dir) = config.plugin_cache_dir.as_ref().filter(|_| !config.plugins.is_empty()) {
        plugin_cache(dir).map_err(|e| anyhow::anyhow!("plugin_cache_dir: {}: {e}", dir.display()))?;
    }
    Ok(piko_gateway::check_startup(config).await?)
}

/// Neither creates the directory nor checks its owner, since another user may run the node.
#[cfg(unix)]
fn plugin_cache(dir: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::MetadataExt as _;
    match std::fs::metadata(dir) {
        Ok(meta) if !meta.is_dir() || meta.mode() & 0o077 != 0 => {
            Err(std::io::Error::other("must be a directory that is inaccessible to others (chmod 700)"))
        }
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// A client for the local node's admin port.
fn admin(config: &Config) -> Admin {
    let scheme = if config.admin.tls.cert.is_some() { "https" } else { "http" };
    // The certificate is for the node's public name, not its local address.
    let tls = ClientTlsConfig { insecure_skip_verify: true, ..ClientTlsConfig::default() };
    Admin::at(format!("{scheme}://{}", net::local_addr_of(config.admin.bind_addr.socket())), tls)
}

/// Checks peer links, gossip and versions as seen by the running node.
async fn cluster(report: &mut Report, admin: &Admin, nodes: &[Value]) {
    let field = |node: &Value, key: &str| node[key].as_str().unwrap_or_default().to_owned();
    let local = admin.get("/status/cluster/nodes/local").await.unwrap_or_default();
    let own = field(&local, "id");
    let others: Vec<_> = nodes.iter().filter(|node| field(node, "id") != own).collect();
    let linked = local["links"].as_array().cloned().unwrap_or_default();
    let mut active = 0;
    for node in &others {
        let (id, status) = (field(node, "id"), field(node, "status"));
        match status.as_str() {
            "active" if linked.contains(&node["id"]) => {
                active += 1;
                report.good(&format!("peer {id}"), "active, and the link is up".to_owned());
            }
            "active" => {
                active += 1;
                report.problem(
                    &format!("peer {id}"),
                    "active in gossip, but the link is down".to_owned(),
                    "open its peer port (8004/TCP) to this node; see PikoLinkDown in docs/operate/alerts.md",
                );
            }
            "unreachable" => report.warn(
                &format!("peer {id}"),
                "does not respond to gossip, and did not announce that it was leaving".to_owned(),
                "if it is running, open 8003 (TCP and UDP) and 8004 between the two nodes",
            ),
            _ => {}
        }
    }
    let Ok(metrics) = admin.text("/metrics", &[]).await else {
        return report.skip("gossip", "cannot fetch the node's metrics".to_owned());
    };
    if active == 0 {
        report.good("gossip", "no other node is active: this one is running alone".to_owned());
    } else {
        gossip(report, &metrics);
    }
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    versions.entry(version(&metrics)).or_default().push(own);
    for node in others.iter().filter(|node| field(node, "status") == "active") {
        let id = field(node, "id");
        let Ok(metrics) = admin.text("/metrics", &[("forward", &id)]).await else { continue };
        versions.entry(version(&metrics)).or_default().push(id);
    }
    let ours = env!("CARGO_PKG_VERSION").to_owned();
    match versions.len() {
        1 if versions.contains_key(&ours) => report.good("version", format!("{ours}, on all nodes")),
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

/// Checks inbound gossip over UDP and TCP.
fn gossip(report: &mut Report, metrics: &str) {
    let received = |name: &str| sum(metrics, name) > 0.0;
    match received("piko_gossip_packet_bytes_inbound_total") {
        true => report.good("gossip by UDP", "receiving packets from other nodes".to_owned()),
        false => report.problem(
            "gossip by UDP",
            "no packets received from other nodes yet".to_owned(),
            "open 8003/UDP between the nodes; containers must also publish the port as UDP",
        ),
    }
    match received("piko_gossip_connections_inbound_total") {
        true => report.good("gossip by TCP", "receiving connections from other nodes".to_owned()),
        // TCP only carries what does not fit in packets, so it may not have been needed yet.
        false => report.skip("gossip by TCP", "no other node has connected yet".to_owned()),
    }
    let refused = sum(metrics, "piko_gossip_dropped_total{reason=\"unproved\"}");
    if refused > 0.0 {
        report.warn(
            "gossip secret",
            format!("{refused} packets were not authenticated with this cluster's secret"),
            "give all nodes the same cluster.secret; see PikoGossipRefused in docs/operate/alerts.md",
        );
    }
}

/// Sums a metric over all its labels.
fn sum(metrics: &str, name: &str) -> f64 {
    let values = metrics
        .lines()
        .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{', ','])));
    values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

fn version(metrics: &str) -> String {
    let label = metrics.lines().find_map(|line| line.strip_prefix("piko_build_info{version=\""));
    label.and_then(|rest| rest.split('"').next()).unwrap_or("unknown").to_owned()
}

/// Checks the join addresses. Skipped for a running node, whose link state is more informative.
async fn join(report: &mut Report, config: &Config, running: bool) {
    if running {
        return;
    }
    for host in &config.cluster.join {
        let (name, port) = match host.rsplit_once(':') {
            Some((name, port)) => (name, port.parse().unwrap_or(GOSSIP_PORT)),
            None => (host.as_str(), GOSSIP_PORT),
        };
        let found = net::addresses(report, name.trim_matches(['[', ']']), port).await;
        let hint = "check that a node is running there (gossip port, 8003); this is expected for the first node of a cluster";
        net::connects(report, &found, hint).await;
    }
    if !config.cluster.join.is_empty() {
        report.skip("gossip by UDP", "only checked while the node is running".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_prometheus_text_format() {
        let text = "# HELP x y\npiko_build_info{version=\"1.2.3\"} 1\nx{a=\"b\"} 2\nx{a=\"c\"} 3\nxy 9\n";
        assert_eq!(version(text), "1.2.3");
        assert!((sum(text, "x") - 5.0).abs() < 1e-9 && (sum(text, "x{a=\"c\"}") - 3.0).abs() < 1e-9);
        assert_eq!(version(""), "unknown");
    }
}
