//! The filter trait, and one file for each filter. [`super::policy`] decides which filters an endpoint has.

pub(super) mod affinity;
pub(super) mod concurrency;
pub(super) mod policy;
pub(super) mod request_id;
pub(super) mod server_timing;
pub(super) mod wasm;

use futures_util::future::BoxFuture;
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use pingora_proxy::Session;

use super::context::RequestContext;
use super::local_reply::LocalReply;
use crate::route::limiter::Usage;

/// One policy. Each hook runs in the [lifecycle](super::lifecycle) phase of the same name and does nothing by default.
///
/// Request hooks run in the policy's order, once per request on the node that the client reached, regardless of retries.
/// Response hooks run in reverse order. An error ends the request with that error's response.
pub(super) trait Filter: Send + Sync {
    /// Runs before the head is validated. The endpoint is not known yet, so only the default policy's filters see it.
    fn early_request_filter(&self, _: &mut Session) -> Result<()> {
        Ok(())
    }

    /// Runs after authentication, for the endpoint that the client asked for. May replace `ctx.destination`.
    fn request_filter<'a>(&'a self, _: &'a mut Session, _: &'a mut RequestContext) -> Step<'a, Flow> {
        Step::Ready(Ok(Flow::Continue))
    }

    /// Runs after authorization, for the final endpoint. A reroute cannot bypass it, so checks belong here.
    fn proxy_upstream_filter<'a>(&'a self, _: &'a mut Session, _: &'a mut RequestContext) -> Step<'a, Flow> {
        Step::Ready(Ok(Flow::Continue))
    }

    /// Edits the head of an upstream's final response.
    fn response_filter<'a>(
        &'a self,
        _: &'a Session,
        _: &'a mut ResponseHeader,
        _: &'a mut RequestContext,
    ) -> Step<'a, ()> {
        Step::Ready(Ok(()))
    }

    /// Edits the head of a response that this node generated.
    fn local_reply_filter(&self, _: &Session, _: &mut ResponseHeader, _: &RequestContext) -> Result<()> {
        Ok(())
    }

    /// Describes the filter's effect for `piko explain`.
    fn explain(&self, _: &mut Report<'_>) {}
}

/// The verdict of a request hook.
pub(super) enum Flow {
    Continue,
    /// Skips the remaining filters and the upstream.
    Respond(Box<LocalReply>),
}

/// The result of a hook. Unlike with `async_trait`, a hook that does not wait allocates nothing.
pub(super) enum Step<'a, T> {
    Ready(Result<T>),
    Pending(BoxFuture<'a, Result<T>>),
}

/// A request that `piko explain` asks about, and what the filters would do with it.
#[derive(Default)]
pub(super) struct Report<'a> {
    /// `None` if the request names no endpoint.
    pub(super) endpoint: Option<&'a EndpointKey>,
    pub(super) listener: Option<&'a EndpointKey>,
    pub(super) plugins: Vec<String>,
    pub(super) limits: Vec<Usage>,
    pub(super) notes: Vec<String>,
}
