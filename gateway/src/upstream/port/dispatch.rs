//! The response to an agent's handshake, which is a 101 or an HTTP error.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use piko_net::limiter::StateHandle;
use piko_tunnel::agent_info::AgentInfo;
use piko_tunnel::control::NOT_PERMITTED;
use piko_tunnel::handshake::{
    self, AGENT_ID, AGENT_VERSION, BUNDLE, LANES, NODES, PARK, TRACES, Upgrade, YAMUX_PATH,
};
use piko_tunnel::resume::handshake::{RESUMABLE, RESUME, STARTED};
use piko_wire::headers;
use tokio::task::AbortHandle;
use tracing::debug;

use crate::upstream::agent::{Agent, Grant};
use crate::upstream::handshake::{Rejection, authenticate, count_connection, into_tunnel_io, park};
use crate::upstream::session::{Lane, LaneRejection, primary};
use crate::upstream::state::PortState;
use crate::upstream::{resume, yamux};

/// The maximum size in bytes of a tunnel's future, which stays allocated while the tunnel is idle. With tokio's
/// overhead, the task fits the allocator's 2,560-byte size class.
const MAX_TUNNEL: usize = 2_448;

/// Responds to one handshake, with a 101 or an error. After a 101, a task of its own takes over the connection.
pub(super) async fn handle_handshake(
    request: Request<Incoming>,
    addr: SocketAddr,
    conn_state: StateHandle,
    shared: Arc<PortState>,
) -> Response<Full<Bytes>> {
    match dispatch(request, addr, conn_state, &shared).await {
        Ok(response) => response,
        Err(Rejection { status, code, message }) => {
            shared.metrics.upstream.handshake_refused(code);
            refuse(status, code, &message)
        }
    }
}

/// Passes a handshake on by its kind: that of a Go agent, a resumption, or a new tunnel or lane.
async fn dispatch(
    request: Request<Incoming>,
    addr: SocketAddr,
    conn_state: StateHandle,
    shared: &Arc<PortState>,
) -> Result<Response<Full<Bytes>>, Rejection> {
    // Only browsers send `Origin`, and a page could listen on an open port that its visitor can reach. A matching
    // `Host` proves nothing, since DNS rebinding lets the page choose both.
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Rejection::new(StatusCode::FORBIDDEN, NOT_PERMITTED, "origin not permitted"));
    }
    if request.uri().path().starts_with(YAMUX_PATH) {
        // This future is boxed to keep that of other handshakes small.
        return Box::pin(yamux::accept(request, addr, conn_state, shared.clone()))
            .await
            .map(switch_protocols);
    }
    if let Some(endpoint) = request.uri().path().strip_prefix(handshake::TCP_PATH) {
        return Err(redirect_client(endpoint, shared));
    }

    let kind = handshake::requested(&request)
        .map_err(|refusal| Rejection::new(refusal.status(), refusal.code(), refusal.to_string()))?;
    if request.headers().contains_key(RESUME) {
        return Box::pin(resume::accept(request, kind, addr, conn_state, shared.clone()))
            .await
            .map(switch_protocols);
    }

    let grant = authenticate(request.headers(), shared).await?.with_certificate_of(&request);
    shared.replaced.report(
        request.headers(),
        &shared.options.node_id,
        &shared.options.tunnels,
        &shared.abort,
    );
    accept(request, kind, addr, grant, &conn_state, shared)
}

/// Responds to an authenticated request for a new tunnel or lane. A connection that this node has no use for is parked,
/// or gets a 409.
fn accept(
    mut request: Request<Incoming>,
    kind: Upgrade,
    addr: SocketAddr,
    grant: Grant,
    conn_state: &StateHandle,
    shared: &Arc<PortState>,
) -> Result<Response<Full<Bytes>>, Rejection> {
    let may_park = request.headers().contains_key(PARK);
    // This check follows authentication, so that unauthenticated peers cannot probe for node IDs.
    if handshake::is_known(request.headers(), shared.options.node_id.as_str()) {
        shared.metrics.upstream.handshake_refused("already_connected");
        if may_park && park::has_other_node(request.headers(), shared) {
            return Ok(switch_protocols(park::accept(request, kind, conn_state, shared)));
        }
        return Ok(refuse(StatusCode::CONFLICT, "already_connected", "this agent has a tunnel to this node"));
    }
    let lane = match Lane::requested(request.headers(), &shared.options.tunnels) {
        Ok(lane) => lane,
        Err(LaneRejection::Unknown) if may_park => {
            return Ok(switch_protocols(park::accept(request, kind, conn_state, shared)));
        }
        Err(rejection) => {
            let message = "no lane for this worker; the tunnel continues without it";
            return Ok(refuse(StatusCode::CONFLICT, rejection.code(), message));
        }
    };

    count_connection(conn_state, &grant, shared)?;
    let agent = Arc::new(describe_agent(request.headers(), addr, grant));
    if request.headers().contains_key(STARTED) {
        shared.replaced.report_start(&agent, &shared.options.tunnels, &shared.abort);
    }

    let upgrade = hyper::upgrade::on(&mut request);
    let mut headers = handshake::accepted(kind, request.headers(), shared.options.node_id.as_str());
    if shared.options.traces {
        headers.insert(TRACES, HeaderValue::from_static("decided"));
    }
    if lane.is_none() {
        headers.insert(LANES, HeaderValue::from(shared.options.workers.count()));
        headers.insert(NODES, HeaderValue::from(*shared.cluster_size.borrow()));
        headers.insert(BUNDLE, agent.bundle.to_header());
    }
    conn_state.set_task(spawn_session(upgrade, kind, agent, lane, shared.clone()));
    Ok(switch_protocols(headers))
}

/// Starts the task that runs `lane`, or else a new tunnel. The handshake's own task ends as soon as hyper has sent the
/// 101.
fn spawn_session(
    upgrade: OnUpgrade,
    kind: Upgrade,
    agent: Arc<Agent>,
    lane: Option<Lane>,
    shared: Arc<PortState>,
) -> AbortHandle {
    let tasks = shared.tasks.clone();
    let tunnel = async move {
        let upgraded = match upgrade.await {
            Ok(upgraded) => upgraded,
            Err(e) => return debug!(agent.addr = %agent.addr, error = %e, "agent left during its upgrade"),
        };
        let io = into_tunnel_io(upgraded, kind, &shared.options.tunnel).await;
        let Some((io, resumption)) = resume::greet(io, &agent, &shared).await else { return };
        match lane {
            Some(lane) => lane.run(io, agent.addr, resumption, &shared).await,
            None => primary::run(io, &agent, resumption, &shared).await,
        }
    };
    debug_assert!(size_of_val(&tunnel) <= MAX_TUNNEL, "{} bytes", size_of_val(&tunnel));
    tasks.spawn(tunnel).abort_handle()
}

/// Reads what an agent reports about itself in its handshake.
fn describe_agent(headers: &HeaderMap, addr: SocketAddr, grant: Grant) -> Agent {
    Agent {
        id: agent_header(headers, AGENT_ID).unwrap_or_else(|| addr.to_string()),
        version: agent_header(headers, AGENT_VERSION),
        info: AgentInfo::read(headers),
        can_resume: headers.contains_key(RESUMABLE),
        instance: grant.instance(headers),
        ..Agent::new(addr, grant)
    }
}

/// Returns the rejection for `piko forward`, which has dialed this port or `proxy.agent_host` instead of the proxy
/// port.
fn redirect_client(endpoint: &str, shared: &PortState) -> Rejection {
    let refusal = handshake::Refusal::NotFound;
    let snapshot = shared.snapshot.load();
    let url = endpoint
        .parse()
        .ok()
        .and_then(|key| snapshot.addresses.urls(&key, piko_wire::Protocol::Tcp, &[]).proxy);
    let target = url.map_or("the proxy port, 8000 by default".into(), |url| format!("--connect.url {url}"));
    Rejection::new(
        refusal.status(),
        refusal.code(),
        format!("this address is for agents; clients use {target}"),
    )
}

fn switch_protocols(headers: HeaderMap) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers;
    response
}

/// Reads a header in which the agent describes itself. The length is limited because the value is stored and logged.
fn agent_header(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    let value = headers.get(name)?.to_str().ok()?;
    (value.len() <= 128).then(|| value.to_owned())
}

/// Builds an error response, after which the connection closes.
fn refuse(status: StatusCode, code: &'static str, message: &str) -> Response<Full<Bytes>> {
    let body = serde_json::json!({ "error": message, "code": code }).to_string();
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    headers.insert(headers::ERROR, header::HeaderValue::from_static(code));
    headers.insert(header::CONNECTION, header::HeaderValue::from_static("close"));
    response
}
