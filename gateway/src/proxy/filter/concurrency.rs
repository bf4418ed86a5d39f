//! Concurrency limits: `proxy.limits` and `proxy.endpoints.NAME.in_flight`.

use std::sync::Arc;
use std::time::Instant;

use piko_tunnel::boxed::boxed;
use pingora_error::Result;
use pingora_proxy::Session;

use super::{Filter, Flow, Report, Step};
use crate::error::Failure;
use crate::proxy::context::RequestContext;
use crate::route::limiter::{Limiter, Usage};

/// Holds a request until it has a permit, or sheds it.
pub(crate) struct ConcurrencyFilter {
    limiter: Arc<Limiter>,
}

impl ConcurrencyFilter {
    pub(crate) fn new(limiter: Arc<Limiter>) -> ConcurrencyFilter {
        ConcurrencyFilter { limiter }
    }

    async fn acquire(&self, ctx: &mut RequestContext) -> Result<Flow> {
        let route = ctx.route.as_ref().ok_or_else(|| Failure::Internal.into_error())?;
        let start = Instant::now();
        let permit = self.limiter.acquire(&route.endpoint).await;
        ctx.queued += start.elapsed();
        ctx.permit = Some(permit.map_err(Failure::into_error)?);
        Ok(Flow::Continue)
    }
}

impl Filter for ConcurrencyFilter {
    fn proxy_upstream_filter<'a>(
        &'a self,
        _: &'a mut Session,
        ctx: &'a mut RequestContext,
    ) -> Step<'a, Flow> {
        // Fast path without a future or clock reads: a permit is usually free.
        ctx.permit = ctx.route.as_ref().and_then(|route| self.limiter.try_acquire(&route.endpoint));
        match ctx.permit {
            Some(_) => Step::Ready(Ok(Flow::Continue)),
            None => Step::Pending(boxed(|| self.acquire(ctx))),
        }
    }

    fn explain(&self, report: &mut Report<'_>) {
        report.limits = report.listener.map(|listener| self.limiter.usage(listener)).unwrap_or_default();
        if report.limits.iter().any(Usage::is_full) {
            let note =
                "a limit is reached: requests wait for a permit (proxy.limits.queue_timeout), or get 503";
            report.notes.push(note.to_owned());
        }
    }
}
