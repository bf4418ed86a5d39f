//! The protocols that a Go agent is served for. It declares none, and passes on whatever bytes it gets.
//!
//! A TCP client could send its HTTP service requests that no policy or plugin has seen. So unless
//! `proxy.endpoints.NAME.protocol` decides, TCP is served only where nothing depends on seeing requests.

use piko_wire::{EndpointKey, Protocol};

use crate::config::EndpointProtocol;
use crate::set::endpoint::EndpointPolicy;

/// The hooks of the plugins that match an endpoint.
#[derive(Debug, Clone, Copy, Default)]
pub struct PluginHooks {
    /// One has a request or response hook.
    pub sees_http: bool,
    /// One has `on-connect`.
    pub sees_tcp: bool,
}

/// The decision for one endpoint.
#[derive(Debug, PartialEq)]
pub struct Served {
    /// The protocols that its Go agents get.
    pub protocols: Vec<Protocol>,
    /// What rules out TCP, if the operator has not chosen.
    pub http_guard: Option<&'static str>,
    /// The operator has set `protocol`.
    pub is_chosen: bool,
}

pub(crate) fn served(
    endpoint: &EndpointKey,
    policy: &EndpointPolicy<'_>,
    hooks: PluginHooks,
    is_target: bool,
) -> Served {
    let entries = || policy.entries.iter().map(|matched| matched.entry);
    let exact = policy.entries.iter().rev().filter(|matched| matched.is_exact);
    if let Some(chosen) = exact.filter_map(|matched| matched.entry.protocol).next() {
        let protocols = match chosen {
            EndpointProtocol::Http => vec![Protocol::Http],
            EndpointProtocol::Tcp => vec![Protocol::Tcp],
            EndpointProtocol::Any => vec![Protocol::Http, Protocol::Tcp],
        };
        return Served { protocols, http_guard: None, is_chosen: true };
    }
    let http_guard = entries()
        .find_map(|entry| entry.steps().find_map(|step| step.http_only()))
        .or(entries().any(|entry| entry.protocol == Some(EndpointProtocol::Http)).then_some("protocol"))
        .or(hooks.sees_http.then_some("a plugin"))
        // Any name below a wildcard may have guards of its own.
        .or(endpoint.endpoint.is_wildcard().then_some("a wildcard name"));
    let is_for_tcp = entries().any(|entry| entry.is_for_tcp) || hooks.sees_tcp && http_guard.is_none();
    // These rely on the guards of the endpoints in front of them.
    let http_guard = http_guard
        .or(entries().any(|entry| entry.internal.is_some()).then_some("internal"))
        .or(is_target.then_some("a route leads to it"));
    let protocols = [(!is_for_tcp).then_some(Protocol::Http), http_guard.is_none().then_some(Protocol::Tcp)];
    Served { protocols: protocols.into_iter().flatten().collect(), http_guard, is_chosen: false }
}

impl Served {
    /// Tells the operator why TCP is not served, and how to change that.
    pub fn hint(&self, endpoint: &EndpointKey) -> Option<String> {
        let guard = self.http_guard?;
        Some(format!(
            "TCP connections are not served, because HTTP-only rules may apply ({guard}); to choose, set \
             proxy.endpoints.{endpoint}.protocol to http, tcp or any"
        ))
    }
}
