//! The user of a request that `proxy.auth` alone has admitted.

use piko_wire::header_log::HeaderLog;
use smol_str::SmolStr;

use crate::admission::state::PolicyState;
use crate::auth::request::Identity;
use crate::resolve::Token;

/// Names the token's subject to the service of an authorized request, and returns it. `state` is `None` if the node has
/// no policies.
///
/// A method of `any_of` takes precedence. A token that has played no part in admitting the request names nobody.
pub fn name_token_holder(
    token: &Token,
    state: Option<&PolicyState>,
    edits: &mut HeaderLog,
) -> Option<SmolStr> {
    let subject = token.claims()?.get("sub")?.as_str()?;
    if state.is_some_and(|state| state.has_identity() || !state.effects.is_admitted_by_token) {
        return None;
    }
    Identity::record_subject(subject, edits);
    Some(subject.into())
}
