//! Lookup of per-endpoint settings by name or wildcard.

use std::collections::HashMap;

use piko_wire::EndpointKey;

use crate::config::{EndpointConfig, ProxyConfig};

/// One value for each entry of `proxy.endpoints`.
pub(super) struct EndpointMap<T>(HashMap<EndpointKey, T>);

impl<T> EndpointMap<T> {
    /// `config` has been validated, so every name parses.
    pub(super) fn new(config: &ProxyConfig, mut value: impl FnMut(&EndpointConfig) -> T) -> EndpointMap<T> {
        let entries = config
            .endpoints
            .iter()
            .filter_map(|(name, endpoint)| Some((name.parse().ok()?, value(endpoint))));
        EndpointMap(entries.collect())
    }

    /// The endpoint's own entry, or else that of the longest wildcard that matches it.
    pub(super) fn get(&self, endpoint: &EndpointKey) -> Option<&T> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(endpoint).or_else(|| {
            endpoint.endpoint.wildcards().find_map(|wildcard| {
                let tenant = endpoint.tenant.clone();
                self.0.get(&EndpointKey { tenant, endpoint: wildcard.parse().ok()? })
            })
        })
    }
}
