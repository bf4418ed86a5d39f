//! Admission of an agent's listener by the plugins' `on-listen` hooks.

use std::sync::Arc;

use piko_auth::Claims;
use piko_plugin_host::{Chain, ListenOutcome, Listener};
use piko_wire::{EndpointKey, Protocol};

use super::shared::Agent;

pub(super) async fn on_listen(
    chain: Arc<Chain>,
    agent: &Agent,
    endpoint: &EndpointKey,
    protocol: Protocol,
) -> ListenOutcome {
    let claims = agent.admitted.claims();
    on_listen_with(chain, agent, claims.as_deref(), endpoint, protocol).await
}

/// Like [`on_listen`], with the claims of a token that the agent does not hold yet.
pub(super) async fn on_listen_with(
    chain: Arc<Chain>,
    agent: &Agent,
    claims: Option<&Claims>,
    endpoint: &EndpointKey,
    protocol: Protocol,
) -> ListenOutcome {
    let listener = Listener {
        endpoint: endpoint.to_string(),
        protocol: match protocol {
            Protocol::Http => piko_plugin_host::Protocol::Http,
            Protocol::Tcp => piko_plugin_host::Protocol::Tcp,
        },
        tenant: endpoint.tenant.as_ref().map(|tenant| tenant.as_str().to_owned()),
        agent_id: agent.id.clone(),
        agent_ip: agent.addr.ip().to_canonical().to_string(),
        claims: claims.and_then(|claims| serde_json::to_string(claims.json()).ok()),
        hosts: Vec::new(),
        port: None,
    };
    chain.on_listen(&listener).await
}
