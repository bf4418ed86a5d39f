//! The host's interface to the cluster.

/// Cluster queries available to plugins.
pub trait Directory: Send + Sync + 'static {
    /// Up to `limit` sorted endpoints that start with `prefix` and have an upstream.
    fn endpoints(&self, prefix: &str, limit: usize) -> Vec<String>;
    /// The number of upstreams of an endpoint across all nodes.
    fn upstreams(&self, endpoint: &str) -> u32;
    /// Resolves `name` to a fully qualified endpoint for a request of `tenant`. Returns `None` if the name is invalid.
    fn endpoint(&self, tenant: Option<&str>, name: &str) -> Option<String>;
}
