//! Selection of a listener's service by the request's path.

use std::sync::Arc;

use piko_service::client::pool::Pool;
use piko_wire::failure::AgentFailure;
use piko_wire::path::{has_parent_segment, strip_prefix};

use super::rewrite::RequestRewriter;

/// A route and the service behind it.
pub(crate) struct ServiceRoute {
    pub(crate) path: String,
    /// The service's address, for logs.
    pub(crate) addr: String,
    pub(crate) rewriter: RequestRewriter,
    pub(crate) pool: Arc<Pool>,
}

/// Returns the first route that matches `path`, or `None` for the listener's own service.
///
/// # Errors
/// Fails if there are routes and the path has a `..` segment, which a service could resolve to a path outside its
/// route.
pub(crate) fn select<'a>(
    routes: &'a [ServiceRoute],
    path: &str,
) -> Result<Option<&'a ServiceRoute>, AgentFailure> {
    if !routes.is_empty() && has_parent_segment(path) {
        return Err(AgentFailure::PathOutside);
    }
    Ok(routes.iter().find(|route| strip_prefix(path, &route.path).is_some()))
}
