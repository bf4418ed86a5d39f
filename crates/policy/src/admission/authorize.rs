//! The last check of admission, on the request as it will be forwarded.

use piko_wire::DestinationAddr;
use pingora_http::RequestHeader;

use crate::admission::state::PolicyState;
use crate::failure::Failure;
use crate::resolve::Token;
use crate::resolve::destination::ResolvedEndpoint;

/// Checks that a request may be served by `destination`. `state` is `None` if the node has no policies.
///
/// # Errors
/// If it may not.
pub fn authorize(
    token: &Token,
    state: Option<&PolicyState>,
    destination: &ResolvedEndpoint,
    head: &RequestHeader,
) -> Result<(), Failure> {
    // The steps have checked the token wherever it applies.
    let is_permitted =
        state.map_or_else(|| token.permits(destination), |state| state.permits(&destination.endpoint, head));
    if !is_permitted {
        return Err(Failure::NotPermitted);
    }
    // The listener would be an open proxy. A reload or a public route may have opened it since it was registered.
    let names_host = DestinationAddr::of(&head.headers).is_some_and(|addr| addr.host.is_some());
    if names_host && !token.authenticates(destination) && !state.is_some_and(PolicyState::has_identity) {
        return Err(Failure::Unauthenticated);
    }
    Ok(())
}
