//! The handshake of a Go agent. Its protocol has no later way to refuse a listener, so all checks precede the 101.
//!
//! Go's client retries 408, 429 and most 5xx, and gives up on any other status.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use http::{HeaderMap, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use percent_encoding::percent_decode_str;
use piko_net::limiter::StateHandle;
use piko_tunnel::control::NOT_PERMITTED;
use piko_tunnel::handshake::{Refusal, Upgrade, YAMUX_PATH, accepted, lists};
use piko_tunnel::session::node;
use piko_wire::{EndpointId, EndpointKey};
use piko_yamux::Bridge;

use super::listener;
use super::listener::Listener;
use super::tunnel::Tunnel;
use crate::upstream::agent::Agent;
use crate::upstream::handshake::{Rejection, authenticate, count_connection, into_tunnel_io};
use crate::upstream::state::PortState;

/// Registers the listener, starts its tunnel and returns the headers of the 101.
pub(in crate::upstream) async fn accept(
    mut request: Request<Incoming>,
    addr: SocketAddr,
    conn_state: StateHandle,
    shared: Arc<PortState>,
) -> Result<HeaderMap, Rejection> {
    let name = requested(&request)?;
    let grant = authenticate(request.headers(), &shared).await?.with_certificate_of(&request);
    let endpoint = EndpointKey { tenant: grant.tenant.clone(), endpoint: name.clone() };
    if !grant.permits(&endpoint) {
        // The Go implementation's server responds with this status.
        return Err(Rejection::new(StatusCode::UNAUTHORIZED, NOT_PERMITTED, "endpoint not permitted"));
    }

    count_connection(&conn_state, &grant, &shared)?;
    let agent = Arc::new(Agent::new(addr, grant));
    // Subscribing first ensures that no reload during the handshake is missed.
    let reloads = shared.reloads.subscribe();
    let served = listener::served(&endpoint, &shared);
    if served.protocols.is_empty() {
        // The agent retries this status, and so connects once the operator has chosen a protocol.
        let message = served.hint(&endpoint).unwrap_or_default();
        return Err(Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "protocol_required", message));
    }
    let protocols = listener::admit(&endpoint, &served.protocols, &agent, &shared).await?;

    let (bridge, pipe) = Bridge::new(name, &shared.options.tunnel);
    let round_trip = bridge.round_trip();
    let in_flight = bridge.in_flight();
    let upgrade = hyper::upgrade::on(&mut request);
    let port = shared.clone();
    // The bridge ends by itself when the other end of the pipe is dropped.
    let bridge = shared.tasks.spawn(bridge.run(async move {
        let upgraded = upgrade.await.map_err(io::Error::other)?;
        io::Result::Ok(into_tunnel_io(upgraded, Upgrade::WebSocket, &port.options.tunnel).await)
    }));
    let (opener, driver, control) = node::handshake(pipe, &shared.options.tunnel)
        .await
        .map_err(|e| Rejection::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", e.to_string()))?;

    // No await lies between this check and the registration.
    shared
        .check_tenant_limit(&endpoint)
        .map_err(|(code, message)| Rejection::new(StatusCode::TOO_MANY_REQUESTS, code, message))?;
    agent.traffic.add(opener.windows());
    let mut listener = Listener::new(endpoint, shared.targets.add(agent.kind(), opener), round_trip);
    listener.register(&protocols, &shared);
    shared.metrics.upstream.handshake_accepted();
    conn_state.set_task(bridge.abort_handle());

    let mut headers = accepted(Upgrade::WebSocket, request.headers(), shared.options.node_id.as_str());
    headers.remove(header::SEC_WEBSOCKET_PROTOCOL);
    let tunnel = Tunnel { agent, listener, reloads, driver, control, bridge, in_flight };
    shared.tasks.spawn(tunnel.run(shared.clone()));
    Ok(headers)
}

/// Validates the request and returns its endpoint. The query is ignored.
fn requested<B>(request: &Request<B>) -> Result<EndpointId, Rejection> {
    let refuse = |refusal: Refusal, message: &str| Rejection::new(refusal.status(), refusal.code(), message);
    if request.method() != Method::GET {
        return Err(refuse(Refusal::Method, "agents connect with GET"));
    }
    let headers = request.headers();
    let is_websocket = lists(headers, header::CONNECTION, "upgrade")
        && lists(headers, header::UPGRADE, "websocket")
        && headers.contains_key(header::SEC_WEBSOCKET_KEY);
    if !is_websocket {
        return Err(refuse(Refusal::NoUpgrade, "expected a WebSocket"));
    }
    let name = request.uri().path().strip_prefix(YAMUX_PATH).unwrap_or_default();
    let name = percent_decode_str(name).decode_utf8_lossy().parse::<EndpointId>();
    name.map_err(|e| Rejection::new(StatusCode::BAD_REQUEST, "invalid_endpoint", e.to_string()))
}
