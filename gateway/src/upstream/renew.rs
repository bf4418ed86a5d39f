//! In-place renewal of a tunnel's token.

use piko_auth::{Claims, Denied};
use piko_plugin_host::{Hook, ListenOutcome};
use piko_tunnel::control::{Message, NOT_PERMITTED};
use piko_wire::{EndpointKey, Protocol};
use tracing::{debug, info};

use super::admit;
use super::shared::{Agent, Shared};

/// Replaces the agent's token if the new one could have opened the same tunnel, and returns the reply.
pub(super) async fn renew(
    agent: &Agent,
    shared: &Shared,
    token: &str,
    listeners: Vec<(EndpointKey, Protocol)>,
) -> Message {
    // The port was open when the tunnel was admitted.
    let Some(current) = agent.admitted.claims() else { return Message::Renewed };
    match check(agent, shared, token, &current, listeners).await {
        Ok(claims) => {
            debug!(agent.addr = %agent.addr, agent.id, "token renewed");
            agent.admitted.finish_renewal(Some(claims));
            Message::Renewed
        }
        Err((code, message)) => {
            info!(agent.addr = %agent.addr, agent.id, code, reason = message, "token renewal refused");
            agent.admitted.finish_renewal(None);
            Message::RenewalRefused { code: code.into(), message }
        }
    }
}

async fn check(
    agent: &Agent,
    shared: &Shared,
    token: &str,
    current: &Claims,
    listeners: Vec<(EndpointKey, Protocol)>,
) -> Result<Claims, (&'static str, String)> {
    let guard = shared.options.admission.load().auth.clone();
    let claims = agent.admitted.verify(&guard, token).await.map_err(|denied| match denied {
        Denied::UnknownTenant => (denied.code(), "the token is not for this tunnel's tenant".to_owned()),
        _ => (denied.code(), denied.message().to_owned()),
    })?;
    if let Some((endpoint, _)) = listeners.iter().find(|(endpoint, _)| !claims.permits(endpoint)) {
        return Err((NOT_PERMITTED, format!("the token does not permit {endpoint}")));
    }
    // Plugins admitted the listeners on the strength of the previous claims.
    let chain = shared.plugins.current().filter(|chain| chain.has(Hook::Listen));
    let Some(chain) = chain.filter(|_| claims.json() != current.json()) else { return Ok(claims) };
    for (endpoint, protocol) in listeners {
        match admit::on_listen_with(chain.clone(), agent, Some(&claims), &endpoint, protocol).await {
            ListenOutcome::Unchecked | ListenOutcome::Allowed => {}
            ListenOutcome::Denied(message) => return Err(("listener_denied", message)),
            ListenOutcome::Failed => return Err(("plugin_failed", "a plugin failed".to_owned())),
        }
    }
    Ok(claims)
}
