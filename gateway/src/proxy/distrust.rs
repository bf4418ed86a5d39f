//! The hint for a request that a rule denied because the node did not trust its address or credential.

use std::time::Duration;

use piko_net::LogThrottle;
use piko_policy::{Distrust, Failure};
use tracing::warn;

use super::context::RequestContext;

/// Any client can cause such a denial, so each kind is logged only this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

static PROXY_LOG: LogThrottle = LogThrottle::new(LOG_INTERVAL);
static PAGE_LOG: LogThrottle = LogThrottle::new(LOG_INTERVAL);

/// The hint for an error response, unless the request failed for another reason.
pub(super) fn hint(failure: Failure, ctx: &RequestContext) -> Option<String> {
    if !matches!(failure, Failure::AccessDenied | Failure::Unauthenticated) {
        return None;
    }
    Some(ctx.current.policy.as_ref()?.distrust()?.to_string())
}

/// Logs such a denial for the operator, who may have forgotten to list a load balancer or an origin.
pub(super) fn log(ctx: &RequestContext) {
    let Some(distrust) = ctx.current.policy.as_ref().and_then(|state| state.distrust()) else { return };
    let throttle = match distrust {
        Distrust::UnvouchedProxy(_) => &PROXY_LOG,
        Distrust::ForeignPage => &PAGE_LOG,
    };
    if !throttle.should_log() {
        return;
    }
    let endpoint = ctx.current.endpoint.as_ref().map(tracing::field::display);
    warn!(endpoint, client = ctx.client_info.client(), "an access rule did not admit a request: {distrust}");
}
