//! The interface between a plugin's call of `request.retry` and the node.

use http::StatusCode;

use crate::call::subject::Retryable;

/// The node's side of `request.retry`.
pub trait Retries: Send + Sync {
    /// Returns how the next call of the plugin at this position may retry. That must stay true until
    /// [`Retries::end_call`].
    fn begin_call(&self, plugin: usize) -> Retryable;

    /// Reports that the plugin's call has returned.
    fn end_call(&self) {}
}

/// A call of `request.retry` that has succeeded.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Retry {
    /// The position of the plugin in the chain.
    pub plugin: usize,
    /// Whether the request keeps its body.
    pub with_body: bool,
    /// The status of the response that is discarded.
    pub status: StatusCode,
}
