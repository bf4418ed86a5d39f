//! The handshake steps that both tunnel protocols share.

use http::{HeaderMap, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use piko_auth::Denied;
use piko_net::Conn;
use piko_net::limiter::{ConnState, StateHandle};
use piko_tunnel::Settings;
use piko_tunnel::handshake::{DRAINING, Upgrade};
use piko_tunnel::io::{BoxIo, rewind, websocket};
use piko_wire::TENANT_ID;

use crate::upstream::agent::Grant;
use crate::upstream::state::PortState;

/// An HTTP error in place of the 101.
pub(crate) struct Rejection {
    pub(crate) status: StatusCode,
    pub(crate) code: &'static str,
    pub(crate) message: String,
}

impl Rejection {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Rejection {
        Rejection { status, code, message: message.into() }
    }
}

/// Verifies the agent's token, unless the node is draining.
pub(crate) async fn authenticate(headers: &HeaderMap, shared: &PortState) -> Result<Grant, Rejection> {
    refuse_if_draining(shared)?;
    verify(headers, shared).await
}

pub(crate) fn refuse_if_draining(shared: &PortState) -> Result<(), Rejection> {
    if shared.options.tunnels.draining().borrow().is_some() {
        let message = "this node is shutting down or drained";
        return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, DRAINING, message));
    }
    Ok(())
}

/// Verifies the agent's token.
pub(crate) async fn verify(headers: &HeaderMap, shared: &PortState) -> Result<Grant, Rejection> {
    let mut snapshot = shared.snapshot.load_full();
    // The tenant's key may be in the dynamic policy document. A 401 would make the agent give up.
    if snapshot.overlay.is_waiting() {
        let message = "this node has not loaded its policies yet";
        return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "policy_unavailable", message));
    }

    let mut admitted = snapshot.guards.agents.admit(headers, None).await;
    // The tenant, or its key, may be newer than the last poll.
    if matches!(admitted, Err(Denied::Invalid | Denied::UnknownTenant))
        && headers.contains_key(TENANT_ID)
        && let Some(dynamic) = &shared.options.dynamic
    {
        if !dynamic.polls.poll_now().await {
            let message = "this node is still loading its tenants";
            return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "policy_unavailable", message));
        }
        snapshot = shared.snapshot.load_full();
        admitted = snapshot.guards.agents.admit(headers, None).await;
    }

    let tenant = match &admitted {
        Ok(admitted) => admitted.tenant.clone(),
        // The ID may have passed to a new tenant, whose agent must try another node instead of giving up.
        Err(_) => headers.get(TENANT_ID).and_then(|id| id.to_str().ok()?.parse().ok()),
    };
    if tenant.is_some_and(|id| snapshot.guards.tenants.closed.contains(&id)) {
        let message = "this node's entry for the tenant is out of date";
        return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "policy_unavailable", message));
    }

    match admitted {
        Ok(admitted) => Ok(Grant::new(admitted, headers, &snapshot.guards.tenants)),
        Err(denied) => Err(Rejection::new(denied.status(), denied.code(), denied.message())),
    }
}

/// Counts a connection against its tenant's share of the port, and marks it as busy so that a full port no longer
/// evicts it.
pub(crate) fn count_connection(
    connection: &StateHandle,
    grant: &Grant,
    shared: &PortState,
) -> Result<(), Rejection> {
    let tenancy = &shared.router.tenancy;
    let share = match tenancy.share_of(&grant.tenant) {
        Some(tenant) => tenancy.upstream_port.try_acquire(tenant, connection.max_connections()),
        // The tunnel may still be open when the first tenant is added.
        None => Some(tenancy.upstream_port.acquire(&None)),
    };
    let Some(share) = share else {
        let message = "this tenant has used up its share of upstream.connections.max";
        return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "too_many_connections", message));
    };
    connection.hold(share);
    connection.set(ConnState::Busy);
    Ok(())
}

/// Unwraps the upgraded connection into the tunnel's byte stream.
pub(crate) async fn into_tunnel_io(upgraded: Upgraded, kind: Upgrade, settings: &Settings) -> BoxIo {
    let io: BoxIo = match upgraded.downcast::<TokioIo<Conn>>() {
        Ok(parts) => {
            let mut conn = parts.io.into_inner();
            conn.drop_timers();
            // hyper may have read past the request. Those bytes are the start of the tunnel.
            rewind(parts.read_buf, Box::new(settings.tune(conn, |conn| Some(conn.io().tcp()))))
        }
        Err(upgraded) => Box::new(TokioIo::new(upgraded)),
    };
    match kind {
        Upgrade::Tunnel => io,
        Upgrade::WebSocket => Box::new(websocket::server(io).await),
    }
}
