//! Enforcement of a listener's policy, by the node that holds its tunnel.
//!
//! The policy is thus in force exactly as long as the listener, and needs no replication. Login sessions are sealed and
//! the client's address is in `X-Forwarded-For`, so the node that the client reached need not know about it.

use piko_wire::Protocol;

use super::auth::any_of::Denial;
use super::auth::login;
use super::auth::request::{AuthRequest, Identity, stripped_prefix};
use super::set::PolicySet;
use crate::route::listener_guard::ListenerGuard;

/// Returns the user if the policy has a login.
pub(crate) async fn check(
    guard: &ListenerGuard,
    set: &PolicySet,
    request: &AuthRequest<'_>,
    protocol: Protocol,
) -> Result<Option<Identity>, Denial> {
    if guard
        .allow_ips
        .as_ref()
        .is_some_and(|allowed| !request.client.is_some_and(|client| allowed.contains(client)))
    {
        return Err(Denial::forbidden());
    }
    if guard.logins.is_empty() {
        return Ok(None);
    }
    let mut denial = Denial::default();
    let stripped = stripped_prefix(&request.head.headers);
    // A reload may have removed a login, which then admits nobody.
    if let Some(logins) = set.logins.as_ref().filter(|_| protocol == Protocol::Http) {
        for (name, rules) in guard.logins.iter().filter(|(name, _)| logins.contains(name)) {
            if let Some(identity) = denial.add(login::check(logins, name, rules, request, stripped).await) {
                return Ok(Some(identity));
            }
        }
    }
    Err(denial)
}
