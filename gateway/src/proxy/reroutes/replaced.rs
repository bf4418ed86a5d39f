//! The client's headers that the guards of an earlier attempt have replaced or removed.
//!
//! A checkpoint restores the client's values, and a guard of a router's target does not run for the next endpoint.
//! That endpoint's service would get a forged identity, or a credential that was meant for the guard. Its own guards
//! still read the client's values, as they would in a first attempt.

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use piko_wire::headers::{is_basic_auth, remove_values};

use crate::proxy::context::RequestContext;

/// Headers that carry no identity, and that the next service needs even if the first did not. The node has its own
/// rules for forwarding headers and request IDs.
const RESTORED: &str = "accept accept-encoding accept-language content-encoding content-range content-type \
                        if-match if-modified-since if-none-match if-range if-unmodified-since range \
                        origin referer sec-fetch-site \
                        forwarded x-forwarded-for x-forwarded-host x-forwarded-port x-forwarded-prefix \
                        x-forwarded-proto x-real-ip x-request-id";

/// Removes the client's values of those headers, except for `password`.
pub(in crate::proxy) fn remove(
    ctx: &RequestContext,
    headers: &mut HeaderMap,
    password: Option<&HeaderValue>,
) {
    for name in names(ctx, headers) {
        remove_values(headers, &name, |value| {
            is_from_client(ctx, &name, value) && !(name == AUTHORIZATION && Some(value) == password)
        });
    }
}

/// The client's password, if `Authorization` is one of those headers. A listener may still have to check it.
pub(in crate::proxy) fn password(ctx: &RequestContext, headers: &HeaderMap) -> Option<HeaderValue> {
    let value = headers.get(AUTHORIZATION).filter(|value| is_from_client(ctx, &AUTHORIZATION, value))?;
    let is_password = is_basic_auth(value);
    (is_password && names(ctx, headers).contains(&AUTHORIZATION)).then(|| value.clone())
}

fn names(ctx: &RequestContext, headers: &HeaderMap) -> Vec<HeaderName> {
    let Some(plugins) = ctx.plugins.as_ref().filter(|plugins| plugins.follows_attempt()) else {
        return Vec::new();
    };
    let by_policy = ctx.policy.as_ref().map(|policy| policy.replaced_earlier()).unwrap_or_default();
    let replaced = Vec::from_iter(plugins.replaced_earlier().chain(by_policy));
    let is_replaced = |name: &&HeaderName| {
        replaced.contains(name) && !RESTORED.split(' ').any(|restored| *name == restored)
    };
    headers.keys().filter(is_replaced).cloned().collect()
}

fn is_from_client(ctx: &RequestContext, name: &HeaderName, value: &HeaderValue) -> bool {
    !ctx.plugins.as_ref().is_some_and(|plugins| plugins.has_added(name, value))
        && !ctx
            .policy
            .as_ref()
            .is_some_and(|policy| policy.copied_headers().any(|copied| copied == (name, value)))
}
