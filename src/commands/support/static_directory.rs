//! A fixed endpoint directory, for running plugins without a cluster.

use piko_plugin_host::Directory;
use piko_wire::EndpointKey;

/// A cluster with one upstream for each of these endpoints.
#[derive(Default)]
pub(crate) struct StaticDirectory(pub(crate) Vec<String>);

impl Directory for StaticDirectory {
    fn endpoints(&self, prefix: &str, limit: usize) -> Vec<String> {
        let mut found: Vec<_> = self.0.iter().filter(|name| name.starts_with(prefix)).cloned().collect();
        found.sort();
        found.truncate(limit);
        found
    }

    fn upstreams(&self, endpoint: &str) -> u32 {
        u32::from(self.0.iter().any(|name| name == endpoint))
    }

    fn endpoint(&self, _: Option<&str>, name: &str) -> Option<String> {
        name.parse::<EndpointKey>().ok().map(|key| key.to_string())
    }
}
