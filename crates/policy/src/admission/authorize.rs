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
/// Fails if neither the token nor a policy permits the destination, or if an anonymous client names a host behind the
/// listener.
pub fn authorize(
    token: &Token,
    state: Option<&PolicyState>,
    destination: &ResolvedEndpoint,
    head: &RequestHeader,
) -> Result<(), Failure> {
    let is_permitted = match state {
        // The steps have checked the token wherever it applies.
        Some(state) => state.permits(&destination.endpoint, head),
        None => token.permits(destination),
    };
    if !is_permitted {
        return Err(Failure::NotPermitted);
    }

    // If an anonymous client could name a host, the listener would be an open proxy. Registration has checked that too,
    // but a reload or a public route may have opened the endpoint since.
    let names_host = DestinationAddr::of(&head.headers).is_some_and(|addr| addr.host.is_some());
    if names_host && !token.authenticates(destination) && !state.is_some_and(PolicyState::has_identity) {
        return Err(Failure::Unauthenticated);
    }
    Ok(())
}
