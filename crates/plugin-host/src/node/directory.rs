//! A plugin's view of the cluster.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};

/// The cluster's endpoints, as known to this node.
pub trait Directory: Send + Sync {
    /// Up to `limit` sorted endpoints that start with `prefix` and have an upstream.
    fn endpoints(&self, prefix: &str, limit: usize) -> Vec<String>;
    /// The number of upstreams of an endpoint.
    fn upstreams(&self, endpoint: &str) -> u32;
    /// Qualifies `name` with `tenant`, unless it names a tenant itself. Returns `None` for an invalid name.
    fn endpoint(&self, tenant: Option<&str>, name: &str) -> Option<String>;

    /// The sorted IDs of the agents that would take a new request for an endpoint.
    fn upstream_ids(&self, _endpoint: &str) -> UpstreamIds {
        UpstreamIds::Known(Vec::new())
    }

    /// Sends a request to an endpoint's service and buffers up to `max_body` bytes of its response. The caller applies
    /// the timeout. A request made on behalf of a client's request carries the latter's `Generation` as an extension.
    fn send<'a>(
        &'a self,
        endpoint: &'a str,
        _request: Request<Bytes>,
        _max_body: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, SendError>> {
        Box::pin(async move { Err(SendError::Unreachable(format!("endpoint {endpoint} has no upstream"))) })
    }
}

/// The result of [`Directory::upstream_ids`].
#[non_exhaustive]
pub enum UpstreamIds {
    /// The IDs, if the node knows them all.
    Known(Vec<String>),
    /// A query of other nodes for the IDs. The future has its own timeout.
    Queried(BoxFuture<'static, Vec<String>>),
}

/// A failed request to a backend.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The backend's timeout expired.
    #[error("timed out")]
    Timeout,
    /// The response body exceeds the limit.
    #[error("response body is too large")]
    TooLarge,
    /// No complete response arrived, for this reason.
    #[error("{0}")]
    Unreachable(String),
}
