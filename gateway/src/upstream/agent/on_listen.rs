//! Admission of an agent's listener by the plugins' `on-listen` hooks.

use std::sync::Arc;

use piko_auth::Claims;
use piko_plugin_host::{Chain, ListenOutcome, Listener};
use piko_wire::{EndpointKey, Protocol};

use super::identity::Agent;
use crate::replicated::reservations::ReservationRequest;

/// The endpoint, protocol, hosts and port that a listener asks for.
#[derive(Clone)]
pub(crate) struct Listen {
    pub(crate) endpoint: EndpointKey,
    pub(crate) protocol: Protocol,
    pub(crate) request: ReservationRequest,
}

/// Runs the `on-listen` hooks of `chain` for one listener.
///
/// `claims` are those of the agent's token. During a renewal, they are those of the new token, which the agent does not
/// hold yet.
pub(crate) async fn on_listen(
    chain: Arc<Chain>,
    agent: &Agent,
    claims: Option<&Claims>,
    listen: &Listen,
) -> ListenOutcome {
    let Listen { endpoint, protocol, request } = listen;
    let listener = Listener {
        endpoint: endpoint.to_string(),
        protocol: match protocol {
            Protocol::Http => piko_plugin_host::Protocol::Http,
            Protocol::Tcp if request.udp => piko_plugin_host::Protocol::Udp,
            Protocol::Tcp => piko_plugin_host::Protocol::Tcp,
        },
        tenant: endpoint.tenant.as_ref().map(|tenant| tenant.as_str().to_owned()),
        agent_id: agent.id.clone(),
        agent_ip: agent.addr.ip().to_canonical().to_string(),
        claims: claims.and_then(|claims| serde_json::to_string(claims.json()).ok()),
        hosts: request.hosts.clone(),
        port: request.port,
    };
    chain.on_listen(&listener).await
}
