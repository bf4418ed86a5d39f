//! The protocols that a Go agent is served for. Such an agent declares none, and passes on whatever bytes it gets.
//!
//! Over TCP, a client could send the agent's HTTP service requests that no policy or plugin has seen. So unless
//! `proxy.endpoints.NAME.protocol` decides, TCP is served only where nothing depends on seeing requests.

use piko_wire::{EndpointKey, Protocol};

use crate::config::EndpointProtocol;
use crate::set::endpoint::EndpointPolicy;

/// The hooks of the plugins that match an endpoint.
#[derive(Debug, Clone, Copy, Default)]
pub struct PluginHooks {
    /// Whether any of the plugins has a request or response hook.
    pub sees_http: bool,
    /// Whether any of the plugins has `on-connect`.
    pub sees_tcp: bool,
}

/// The protocols that one endpoint is served for, and the reason.
#[derive(Debug, PartialEq)]
pub struct Served {
    /// The protocols that the endpoint's Go agents get.
    pub protocols: Vec<Protocol>,
    /// The guard that rules out TCP, if the operator has not chosen.
    pub http_guard: Option<&'static str>,
    /// Whether the operator has set `protocol`.
    pub is_chosen: bool,
}

/// Decides on an endpoint's protocols. `is_target` is whether a route leads to the endpoint.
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

    let own_guard = own_http_guard(endpoint, policy, hooks);
    let is_for_tcp = entries().any(|entry| entry.is_for_tcp) || (hooks.sees_tcp && own_guard.is_none());
    // An internal endpoint and the target of a route rely on the guards of the endpoints in front of them.
    let http_guard = match own_guard {
        Some(guard) => Some(guard),
        None if entries().any(|entry| entry.internal.is_some()) => Some("internal"),
        None if is_target => Some("a route leads to it"),
        None => None,
    };

    let mut protocols = Vec::new();
    if !is_for_tcp {
        protocols.push(Protocol::Http);
    }
    if http_guard.is_none() {
        protocols.push(Protocol::Tcp);
    }
    Served { protocols, http_guard, is_chosen: false }
}

/// Names the first of the endpoint's own guards that a TCP client could bypass.
fn own_http_guard(
    endpoint: &EndpointKey,
    policy: &EndpointPolicy<'_>,
    hooks: PluginHooks,
) -> Option<&'static str> {
    let entries = || policy.entries.iter().map(|matched| matched.entry);
    if let Some(key) = entries().find_map(|entry| entry.steps().find_map(|step| step.http_only())) {
        Some(key)
    } else if entries().any(|entry| entry.protocol == Some(EndpointProtocol::Http)) {
        Some("protocol")
    } else if hooks.sees_http {
        Some("a plugin")
    } else if endpoint.endpoint.is_wildcard() {
        // Any name below a wildcard may have guards of its own.
        Some("a wildcard name")
    } else {
        None
    }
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
