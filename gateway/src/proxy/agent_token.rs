//! The refusal of an agent that dials an endpoint's public URL. Its token would otherwise go to that endpoint's service.
//!
//! Only a token that this node accepts from agents is refused. The service may be another cluster's upstream port.

use piko_tunnel::handshake::{TUNNEL_PATH, YAMUX_PATH};
use pingora_http::RequestHeader;

use crate::snapshot::Snapshot;

/// Whether the path is one with which an agent opens a tunnel.
pub(super) fn is_handshake(head: &RequestHeader) -> bool {
    let path = head.uri.path();
    path.ends_with(TUNNEL_PATH) || path.starts_with(YAMUX_PATH)
}

/// Whether the request carries a token that is valid on the upstream port.
pub(super) async fn is_present(snapshot: &Snapshot, head: &RequestHeader) -> bool {
    let admitted = snapshot.guards.agents.admit(&head.headers, None).await;
    admitted.is_ok_and(|admitted| admitted.claims.is_some())
}

/// The URL that the agent should have dialed, if the proxy port accepts agents under a name of their own.
pub(super) fn agent_url(snapshot: &Snapshot, dialed_host: &str) -> Option<String> {
    let agent_host = &snapshot.config.proxy.agent_host;
    if agent_host.is_empty() {
        return None;
    }
    Some(match dialed_host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) => format!("https://{agent_host}:{port}"),
        None => format!("https://{agent_host}"),
    })
}
