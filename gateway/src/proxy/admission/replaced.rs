//! The client's headers that the guards of an earlier attempt have replaced or removed.
//!
//! A checkpoint restores the client's values, and a guard of a router's target does not run for the next endpoint.
//! That endpoint would otherwise get a forged identity, or a credential that was meant for the guard.

use http::HeaderName;
use piko_plugin_host::is_credential_name;
use piko_policy::head::{edit_headers, remove_if};
use piko_policy::is_same_header;
use piko_wire::EndpointKey;
use pingora_http::RequestHeader;
use smol_str::ToSmolStr as _;

use crate::proxy::context::RequestContext;

/// Prefixes of the headers that describe the body or select a representation. These belong to the restored request.
const METADATA: [&str; 4] = ["accept", "content-", "if-", "range"];

/// Removes them before the policy and plugins of `endpoint` run. Credentials stay, since those may verify them.
pub(super) fn hide(ctx: &RequestContext, endpoint: &EndpointKey, head: &mut RequestHeader) {
    let Some(plugins) = ctx.plugins.as_ref().filter(|plugins| plugins.follows_attempt()) else { return };
    // A retry starts with the request as it was, and its routers may choose the same endpoint again.
    if ctx.reroutes.as_ref().is_some_and(|reroutes| reroutes.retries_from(endpoint)) {
        return;
    }
    let endpoint = endpoint.to_smolstr();
    let reserved = ctx.policy.iter().flat_map(|policy| policy.reserved_earlier());
    let names = plugins.replaced_away_from(&endpoint).chain(reserved);
    remove_all(ctx, names.filter(|name| !is_credential_name(name.as_str())), head);
}

/// Removes them from an attempt that has been admitted.
pub(super) fn remove(ctx: &RequestContext, head: &mut RequestHeader) {
    let by_policy = ctx.policy.as_ref().map(|policy| policy.replaced_earlier(&head.headers));
    let by_plugins = ctx.plugins.iter().flat_map(|plugins| plugins.replaced_earlier());
    remove_all(ctx, by_plugins.chain(by_policy.iter().flatten()), head);
}

fn remove_all<'n>(
    ctx: &RequestContext,
    names: impl Iterator<Item = &'n HeaderName>,
    head: &mut RequestHeader,
) {
    let is_metadata = |name: &HeaderName| METADATA.iter().any(|prefix| name.as_str().starts_with(prefix));
    let names = Vec::from_iter(names.filter(|name| !is_metadata(name)));
    let is_from_client = |name: &HeaderName| {
        !ctx.plugins.as_ref().is_some_and(|plugins| plugins.has_set(name))
            && !ctx.policy.as_ref().is_some_and(|policy| policy.has_set(name))
    };
    let is_replaced = |name: &HeaderName| names.iter().any(|replaced| is_same_header(name, replaced));
    edit_headers(head, |headers| remove_if(headers, |name| is_replaced(name) && is_from_client(name)));
}
