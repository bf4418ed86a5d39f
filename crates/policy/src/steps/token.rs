//! `proxy.auth`: the client's token must permit every name that the request can reach.

use crate::failure::Failure;
use crate::step::{Check, Context, PolicyStep, Visit};

/// Rejects a host that names another endpoint under the same wildcard, which the service would dispatch on.
pub(super) struct HostMatches;

pub(super) struct RequireToken;

impl PolicyStep for HostMatches {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        let fits = cx.destination.fits_host(cx.request.host);
        Check::Ready(if fits { Ok(()) } else { Err(Failure::NotPermitted.into()) })
    }
}

impl PolicyStep for RequireToken {
    fn check<'a>(&'a self, cx: &'a mut Context<'_>, _: &'a mut Visit) -> Check<'a> {
        let (token, is_exempt) = (cx.request.token, cx.replaces_token || cx.inherits || cx.follows_preflight);
        if let (Err(denied), false) = (token.status, is_exempt) {
            return Check::Ready(Err(Failure::Denied(denied).into()));
        }
        cx.effects.by_policy |= cx.replaces_token;
        // Not an error yet: a plugin may reroute to an endpoint that the token permits.
        cx.effects.is_permitted = is_exempt || token.permits(cx.destination);
        Check::Ready(Ok(()))
    }
}
