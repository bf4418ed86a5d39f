//! The plugin reroutes that leave the credentials of earlier endpoints behind.
//!
//! An endpoint's headers usually follow its request to a router's target, as a canary needs. But a client must not be
//! able to carry the key of an endpoint that is merely open to it, or that is another tenant's, to a service of its
//! own.

use crate::admission::state::PolicyState;
use crate::resolve::Token;
use crate::resolve::destination::ResolvedEndpoint;

/// Records a plugin's reroute in `state`, which is `None` if the node has no policies. Returns whether the credentials
/// that were added for earlier endpoints must not reach `to`.
pub fn depart(
    token: &Token,
    state: Option<&mut PolicyState>,
    from: &ResolvedEndpoint,
    to: &ResolvedEndpoint,
) -> bool {
    let leaves_tenant = from.endpoint.tenant.is_some() && from.endpoint.tenant != to.endpoint.tenant;
    let Some(state) = state else { return leaves_tenant };
    let was_merely_open = state.effects.by_policy && !token.permits(from);
    let leaves_credentials = leaves_tenant || (was_merely_open && token.authenticates(to));
    if leaves_credentials {
        for (_, visit) in &mut state.visits {
            visit.is_left = true;
        }
    }
    leaves_credentials
}
