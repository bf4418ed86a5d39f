//! Whether a host has a certificate, for the agent that serves it.

use std::sync::Arc;

use piko_net::tls::ServerTls;

use super::backoff::PausedDomains;
use super::record::now;
use super::scheduler::Scheduler;

pub(crate) enum Availability {
    Valid,
    /// None is being ordered.
    Unmanaged,
    Pending,
    /// With a message for the agent.
    Failed(String),
}

/// A series of lookups.
pub(crate) struct Lookup {
    pub(super) scheduler: Arc<Scheduler>,
    pub(super) tls: ServerTls,
    /// Computed once, since that reads every failure.
    pub(super) paused: Option<PausedDomains>,
}

impl Lookup {
    pub(crate) fn of(&mut self, host: &str) -> Availability {
        let Lookup { scheduler, tls, paused } = self;
        let state = &scheduler.cluster.local;
        let selection = scheduler.selection.load();
        let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
        let names = [host, &wildcard];
        if tls.has_file_for(host) || names.iter().any(|name| state.store.version(name) > now()) {
            return Availability::Valid;
        }
        let wanted = names.into_iter().find(|name| selection.wanted.contains(*name));
        let name = wanted.unwrap_or(host);
        let failure = state.orders.failure(name, state.store.version(name));
        let cause = match (&failure, selection.skipped.get(name)) {
            // The error may quote the command's output, which is for the operator only.
            (Some(_), _) if !scheduler.authority.load().config.dns_command.is_empty() => {
                "the order failed; `piko status certificates` on the node has the cause"
            }
            (Some(failure), _) => &failure.error,
            (None, Some(reason)) => reason,
            _ if wanted.is_none() => return Availability::Unmanaged,
            _ if scheduler.over_budget.load().contains(name) => {
                "the node's proxy.acme.max_orders is used up for now"
            }
            _ if paused.get_or_insert_with(|| scheduler.paused_domains()).until(name).is_some() => {
                "its domain has reached the rate limit of the certificate authority"
            }
            _ => return Availability::Pending,
        };
        Availability::Failed(format!("{host} has no certificate yet, so TLS handshakes fail: {cause}"))
    }
}
