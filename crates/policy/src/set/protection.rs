//! A summary of what keeps anonymous clients from an endpoint, for display. In doubt, it understates.

use piko_wire::{Protocol, RouteKey};
use serde::Serialize;

use crate::set::PolicySet;

/// How well an endpoint is guarded, from weakest to strongest. Plugins and the service's own checks do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Protection {
    /// No guard applies.
    Open,
    /// The endpoint may be open.
    Unknown,
    /// Some routes are public.
    Partial,
    /// The endpoint is as open as the endpoints that lead to it.
    Internal,
    /// Every client must pass a guard.
    Protected,
}

impl PolicySet {
    /// Returns how this node's policies protect a listener, and the names of the guards. `is_public` is whether a
    /// public port or a TLS server name leads to the listener, since their clients need no token.
    pub fn protection(&self, route: &RouteKey, is_public: bool) -> (Protection, Vec<&'static str>) {
        let is_tcp = route.protocol == Protocol::Tcp;
        let is_wildcard = route.endpoint.endpoint.is_wildcard();
        let mut found = Protection::Open;
        let mut guards = Vec::new();
        let mut skips_token = is_tcp && is_public;
        let mut has_public_route = false;

        for matched in self.policy(&route.endpoint).entries {
            let entry = matched.entry;
            let opens = entry.has_public_route && !is_tcp;
            has_public_route |= opens;
            if entry.internal.is_some() {
                found = found.max(Protection::Internal);
                skips_token = true;
            }
            for step in entry.steps() {
                skips_token |= step.authenticates();
                for guard in step.guards() {
                    // A closed entry, or one whose pattern has a `?`, need not apply to every name under a wildcard.
                    let protection = if is_wildcard && (guard == "closed" || entry.pattern.contains('?')) {
                        Protection::Unknown
                    } else if opens && step.authenticates() {
                        Protection::Partial
                    } else {
                        Protection::Protected
                    };
                    found = found.max(protection);
                    guards.push(guard);
                }
            }
        }

        let needs_token = self.keys.needs_token(route.endpoint.tenant.as_ref());
        if !skips_token && (needs_token || (is_tcp && !self.anonymous_forward)) {
            // A name under a wildcard may have an entry or a port that waives the token.
            let protection = if is_wildcard && (is_tcp || self.has_policies()) {
                Protection::Unknown
            } else if has_public_route {
                Protection::Partial
            } else {
                Protection::Protected
            };
            found = found.max(protection);
            guards.push(if needs_token { "token" } else { "closed" });
        }
        (found, guards)
    }
}
