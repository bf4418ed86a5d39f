//! The refusal of an agent that dials an endpoint's public URL. Its token would otherwise go to that endpoint's
//! service.
//!
//! Only a token that this node accepts from agents is refused. The service may be another cluster's upstream port.

use http::{HeaderMap, HeaderValue};
use piko_tunnel::handshake::{TUNNEL_PATH, YAMUX_PATH};
use piko_wire::{TENANT_ID, TenantId};
use pingora_http::RequestHeader;

use crate::snapshot::Snapshot;

/// Whether the path is one with which an agent opens a tunnel.
pub(super) fn is_handshake(head: &RequestHeader) -> bool {
    let path = head.uri.path();
    path.ends_with(TUNNEL_PATH) || path.starts_with(YAMUX_PATH)
}

/// Whether the request carries a token that is valid on the upstream port. `tenant` owns the endpoint that the request
/// would reach.
pub(super) async fn is_present(snapshot: &Snapshot, head: &RequestHeader, tenant: Option<&TenantId>) -> bool {
    if is_admitted(snapshot, &head.headers).await {
        return true;
    }
    // An agent that has the wrong URL may lack its tenant's ID too.
    let Some(Ok(id)) = tenant.map(|tenant| HeaderValue::from_str(tenant.as_str())) else { return false };
    let mut headers = head.headers.clone();
    headers.insert(TENANT_ID, id);
    is_admitted(snapshot, &headers).await
}

/// Whether the upstream port would admit these headers because of a token, rather than anonymously.
async fn is_admitted(snapshot: &Snapshot, headers: &HeaderMap) -> bool {
    let admitted = snapshot.guards.agents.admit(headers, None).await;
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
