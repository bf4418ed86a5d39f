//! Discovery checks: which objects an agent would serve, and why not the others.

use std::net::SocketAddr;

use piko_agent::config::{AgentConfig, ResolvedListener};
use piko_agent::discovery::docker::Docker;
use piko_agent::discovery::{Listing, Severity, dry_run};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::net;
use super::report::Report;

/// Connection attempts at one time.
const BATCH: usize = 64;

/// Returns the listeners that would be served.
pub(super) async fn check(report: &mut Report, config: &AgentConfig) -> Vec<ResolvedListener> {
    let mut listings = Vec::new();
    if let Some(Ok(docker)) = config.discovery.docker.as_ref().map(Docker::new) {
        match docker.list().await {
            Ok(listing) => {
                listings.push(listing);
                report
                    .good("docker", format!("listeners from labels: {}", dry_run(config, &listings).0.len()));
                replicas(report, &listings[0]).await;
            }
            Err(error) => {
                report.problem("docker", error, "check discovery.docker.host, and that the engine runs")
            }
        }
    }
    #[cfg(feature = "kubernetes")]
    if let Some(kubernetes) = &config.discovery.kubernetes {
        match piko_kubernetes::Kubernetes::new(kubernetes, "").await {
            Ok(cluster) => match cluster.list().await {
                Ok(listing) => {
                    report.good("kubernetes", format!("listeners of the class: {}", listing.listeners.len()));
                    listings.push(listing);
                }
                Err(error) => {
                    report.problem("kubernetes", error, "check the API server, and the agent's roles")
                }
            },
            Err(error) => report.skip("kubernetes", error.to_string()),
        }
    }
    let (served, problems) = dry_run(config, &listings);
    for problem in problems {
        let hint = match problem.severity {
            Severity::Warning => "it is published, but may not work as meant",
            _ => "it is not served while this lasts",
        };
        report.warn(&problem.origin, problem.reason, hint);
    }
    served.into_iter().map(|(_, listener)| listener).collect()
}

/// Checks that each container accepts connections.
async fn replicas(report: &mut Report, listing: &Listing) {
    let open = listing.listeners.iter().filter(|found| found.closed.is_none() && !found.config.udp);
    let mut all: Vec<(String, SocketAddr)> = Vec::new();
    for found in open {
        let name =
            |i| format!("{}{}", if i == 0 { "" } else { "a replica of " }, found.origin.escape_debug());
        all.extend(found.replicas.iter().enumerate().map(|(i, addr)| (name(i), *addr)));
    }
    for batch in all.chunks(BATCH) {
        let mut attempts = JoinSet::new();
        for (name, addr) in batch {
            let name = name.clone();
            let addr = *addr;
            attempts
                .spawn(async move { (name, addr, timeout(net::TIMEOUT, TcpStream::connect(addr)).await) });
        }
        for (name, addr, result) in attempts.join_all().await {
            if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                let hint = "check piko.port, that it listens on 0.0.0.0, and that it shares a network with the agent";
                report.problem(&name, format!("cannot connect to {addr}: {error}"), hint);
            }
        }
    }
}
