//! Lookup of a single-valued setting, for which the most specific entry wins.

use piko_wire::EndpointKey;
use smol_str::ToSmolStr as _;

use crate::config::{EndpointConfig, ProxyConfig};
use crate::matcher::pattern::PatternMap;

/// The values of the entries in `proxy.endpoints` that have the setting, and whether each also applies to tenants.
pub(crate) struct EndpointMap<T>(PatternMap<(T, bool)>);

impl<T> EndpointMap<T> {
    pub(crate) fn new(
        config: &ProxyConfig,
        mut value: impl FnMut(&EndpointConfig) -> Option<T>,
    ) -> EndpointMap<T> {
        EndpointMap(PatternMap::new(config.endpoints.iter().filter_map(|(pattern, endpoint)| {
            // As released, the settings of a wildcard like `*.s3` stay in the default tenant.
            let covers_tenants = !pattern.parse().is_ok_and(|key: EndpointKey| key.tenant.is_none());
            Some((pattern.as_str(), (value(endpoint)?, covers_tenants)))
        })))
    }

    pub(crate) fn get(&self, endpoint: &EndpointKey) -> Option<&T> {
        if self.0.is_empty() {
            return None;
        }
        let mut matching = self.0.matching(&endpoint.to_smolstr()).into_iter();
        matching
            .rfind(|(_, covers_tenants)| *covers_tenants || endpoint.tenant.is_none())
            .map(|(value, _)| value)
    }
}
