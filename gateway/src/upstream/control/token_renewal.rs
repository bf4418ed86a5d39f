//! In-place renewal of a tunnel's token.

use piko_auth::{Claims, Denied};
use piko_plugin_host::{Hook, ListenOutcome};
use piko_tunnel::control::{Message, NOT_PERMITTED};
use tracing::{debug, info};

use crate::replicated::reservations::Permissions;
use crate::upstream::agent::{Agent, Listen, on_listen};
use crate::upstream::state::PortState;

/// An open listener, which the new token must permit.
pub(super) struct Admitted {
    pub(super) listen: Listen,
    /// The granted port.
    pub(super) port: Option<u16>,
    /// Whether a plugin allowed the listener.
    pub(super) plugin_allowed: bool,
}

/// Replaces the agent's token if the new one could have opened the same tunnel, and returns the reply.
pub(super) async fn renew(
    agent: &Agent,
    shared: &PortState,
    token: &str,
    listeners: Vec<Admitted>,
) -> Message {
    // The port was open when the tunnel was admitted.
    let Some(current) = agent.grant.claims() else { return Message::Renewed };
    match check(agent, shared, token, &current, listeners).await {
        Ok(claims) => {
            debug!(agent.addr = %agent.addr, agent.id, "token renewed");
            agent.grant.accept_renewal(claims);
            Message::Renewed
        }
        Err((code, message)) => {
            info!(agent.addr = %agent.addr, agent.id, code, reason = message, "token renewal refused");
            agent.grant.refuse_renewal();
            Message::RenewalRefused { code: code.into(), message }
        }
    }
}

/// Verifies the new token, and checks that it permits every open listener with its hosts and port. Returns its claims,
/// or the code and message of the refusal.
async fn check(
    agent: &Agent,
    shared: &PortState,
    token: &str,
    current: &Claims,
    listeners: Vec<Admitted>,
) -> Result<Claims, (&'static str, String)> {
    let guard = shared.snapshot.load().guards.agents.clone();
    let claims = agent.grant.verify(&guard, token).await.map_err(|denied| match denied {
        Denied::UnknownTenant => (denied.code(), "the token is not for this tunnel's tenant".to_owned()),
        _ => (denied.code(), denied.message().to_owned()),
    })?;

    let mut endpoints = listeners.iter().map(|open| &open.listen.endpoint);
    if let Some(endpoint) = endpoints.find(|key| !claims.permits(key)) {
        return Err((NOT_PERMITTED, format!("the token does not permit {endpoint}")));
    }

    // Plugins admitted the listeners on the strength of the previous claims, so they decide again if those differ.
    let chain = match shared.snapshot.load().plugins.current() {
        Some(chain) if chain.has(Hook::Listen) && claims.json() != current.json() => Some(chain),
        _ => None,
    };
    for Admitted { listen, port, mut plugin_allowed } in listeners {
        if let Some(chain) = &chain {
            plugin_allowed = match on_listen(chain.clone(), agent, Some(&claims), &listen).await {
                ListenOutcome::Unchecked => false,
                ListenOutcome::Allowed => true,
                ListenOutcome::Denied(message) => return Err(("listener_denied", message)),
                ListenOutcome::Failed => return Err(("plugin_failed", "a plugin failed".to_owned())),
            };
        }
        let permissions = Permissions { token: Some(&claims), plugin_allowed };
        listen.request.authorize(
            &shared.options.reservations.table(),
            &listen.endpoint,
            port,
            permissions,
        )?;
    }
    Ok(claims)
}
