//! `proxy.auth`: the client's token must permit every name that the request can reach.

use crate::failure::Failure;
use crate::request::Stop;
use crate::step::{Check, Context, Origin, PolicyStep, Visit};

/// Rejects a host that names another endpoint under the same wildcard, which the service would dispatch on.
pub(super) struct HostMatches;

/// Decides whether the endpoint permits the request, by its token unless a policy has replaced that.
pub(super) struct RequireToken;

impl PolicyStep for HostMatches {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        let fits = cx.destination.fits_host(cx.request.host);
        Check::Ready(if fits { Ok(()) } else { Err(Failure::NotPermitted.into()) })
    }
}

impl PolicyStep for RequireToken {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        Check::Ready(require_token(cx).map_err(Stop::Fail))
    }
}

fn require_token(cx: &mut Context<'_>) -> Result<(), Failure> {
    let token = cx.request.token;
    let is_open = cx.replaces_token || cx.inherits || cx.follows_preflight;
    if !is_open && let Err(denied) = token.status {
        return Err(Failure::Denied(denied));
    }

    let needs_token = !is_open || has_escaped_denial(cx);
    let is_permitted = !needs_token || cx.has_accepted_token || token.permits(cx.destination);
    if !is_permitted {
        token.check_tenant(cx.destination)?;
    }

    // A request that is not permitted does not fail yet, since a plugin may reroute it to an endpoint that the token
    // permits.
    let effects = &mut *cx.effects;
    effects.is_permitted = is_permitted;
    effects.was_not_permitted |= !is_permitted;
    effects.is_admitted_by_token |= needs_token && is_permitted;
    effects.by_policy = is_permitted && (cx.replaces_token || (cx.inherits && effects.by_policy));
    Ok(())
}

/// Whether the request would have been denied without a router. The token itself must then permit that router's target.
pub(super) fn has_escaped_denial(cx: &Context<'_>) -> bool {
    cx.origin == Origin::Plugin && cx.effects.was_not_permitted && !cx.stays
}
