//! Node checks. A running node is queried for the state of the cluster. Otherwise its ports must be free and its join
//! addresses reachable.

use std::time::Duration;

use piko_gateway::config::Config;
use piko_net::tls::ClientTlsConfig;

use super::report::Report;
use super::{cluster, common, dynamic, hosts, join, logins, net, public};
use crate::commands::client::admin::Admin;
use crate::commands::client::error::ClientError;
use crate::commands::support::preflight::Preflight;

/// Runs all checks for a node with this configuration, for which its start would log `warnings`. `idle_time`
/// enables the idle timeout check.
pub(super) async fn check(config: &Config, warnings: Vec<String>, idle_time: Option<Duration>) -> Report {
    let mut report = Report::default();
    let admin = admin(config);
    let result = admin.get("/status/cluster/nodes").await;
    let (nodes, running) = match &result {
        Ok(nodes) => (nodes.as_array().cloned(), nodes.is_array()),
        // Any other response comes from a program that holds the node's port.
        Err(e) => (
            None,
            matches!(e.downcast_ref::<ClientError>(), Some(ClientError::Status { message, status, .. })
            if !message.is_empty() && matches!(status.as_u16(), 401 | 403 | 409 | 421 | 429 | 503)),
        ),
    };
    common::check(&mut report, &Preflight::for_server(config).with_ports_held(running), true);
    common::startup(&mut report, startup(config).await);
    for warning in warnings {
        report.warn("configuration", warning, "");
    }
    match (&result, nodes) {
        (_, Some(nodes)) => {
            report.good("node", format!("running; its admin port at {} responds", admin.url));
            let listed = join::check_members(&mut report, config, &admin).await;
            cluster::check(&mut report, &admin, &nodes, listed).await;
        }
        (Err(e), None) if ClientError::is_starting(e) => report.problem(
            "node",
            "is not ready: it has met other nodes, but has not completed its join".to_owned(),
            "its log says why; check that their peer port (8004/TCP) is open to this node, and that all nodes have \
             the same cluster.secret and each its own cluster.node_id",
        ),
        (Err(e), None) if running => report.warn(
            "node",
            format!("the admin port responds, but not with the cluster state: {e:#}"),
            "set PIKO_STATUS_TOKEN to an admin token, or check whether another program uses the port",
        ),
        _ => report.skip("node", format!("not running here: no node responds at {}", admin.url)),
    }
    if !running {
        join::check_reachable(&mut report, config).await;
    }
    store(&mut report, config).await;
    hosts::check(&mut report, &config.proxy, running.then_some(&admin)).await;
    dynamic::check(&mut report, config, running.then_some(&admin)).await;
    logins::check(&mut report, &config.proxy).await;
    public::check(&mut report, config, idle_time).await;
    report
}

async fn startup(config: &Config) -> anyhow::Result<()> {
    crate::traces::new(&config.traces)?;
    #[cfg(unix)]
    if let Some(dir) = &config.plugin_cache_dir
        && !config.plugins.is_empty()
    {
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

async fn store(report: &mut Report, config: &Config) {
    if config.store.url.is_empty() {
        return;
    }
    let probe = tokio::time::timeout(net::TIMEOUT, config.store.probe()).await;
    match probe.unwrap_or_else(|_| Err(format!("no response within {:?}", net::TIMEOUT))) {
        Ok(None) => report.good("store", "responds".to_owned()),
        Ok(Some(reason)) => report.problem("store", reason.to_owned(), "use a single server, or Sentinel"),
        // A node starts without it.
        Err(error) => report.warn("store", error, "check store.url; see docs/operate/store.md"),
    }
}
