//! Listener checks: whether a node would register each one.

use piko_agent::config::{ConnectConfig, ResolvedListener};
use piko_agent::{Agent, checkup};
use piko_auth::EndpointGrant;

use super::report::Report;
use crate::commands::agent::name::token_grants;

const TOKEN_HINT: &str = "use a permitted name, or a token from `piko token new --endpoints NAME`";

pub(super) async fn check(
    report: &mut Report,
    agent: &Agent,
    connect: &ConnectConfig,
    listeners: Vec<ResolvedListener>,
) {
    // A node does not decide on a password, and the message that reports one would end the dry run.
    let listeners: Vec<_> = listeners.into_iter().map(ResolvedListener::without_basic_auth).collect();
    let decisions = match checkup::dry_run(agent, &listeners).await {
        Ok(Some(decisions)) => decisions,
        Ok(None) => return compare_with_token(report, connect, &listeners).await,
        Err(e) => {
            return report.problem(
                "listeners",
                format!("no decision from the node: {e}"),
                "see the node's log",
            );
        }
    };
    for (listener, decision) in listeners.iter().zip(decisions) {
        let name = format!("listener {}", listener.endpoint);
        match decision {
            Ok(warnings) if warnings.is_empty() => {
                report.good(&name, "the node would register it".to_owned())
            }
            Ok(warnings) => {
                report.problem(&name, warnings.join("; "), "see `piko status certificates` on the node")
            }
            Err(e) => {
                report.problem(&name, e.to_string(), if e.is_not_permitted() { TOKEN_HINT } else { "" })
            }
        }
    }
}

/// The fallback for a node without a dry run.
async fn compare_with_token(report: &mut Report, connect: &ConnectConfig, listeners: &[ResolvedListener]) {
    let message = "not confirmed: the node is too old to check a listener without registering it";
    report.warn("listeners", message.to_owned(), "upgrade the node");
    let grants = token_grants(connect).await;
    for endpoint in listeners.iter().map(|listener| &listener.endpoint) {
        if !grants.is_empty() && !grants.iter().any(|grant| grant.covers(endpoint)) {
            let message = format!("the token permits only {}", EndpointGrant::summary(&grants));
            report.problem(&format!("listener {endpoint}"), message, TOKEN_HINT);
        }
    }
}
