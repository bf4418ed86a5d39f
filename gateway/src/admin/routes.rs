//! Admin routes: status queries (`GET` and `HEAD`, optionally with `?forward=<node id>`) and commands.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use piko_wire::NodeId;
use tokio_util::sync::CancellationToken;

use super::access::authorize;
use super::access::joining::{self, Diagnostic};
use super::control::{commands, config_api, revocations};
use super::events::{self, event_stream};
use super::message::query::value;
use super::message::response::{
    AdminResponse, BoxedResponse, boxed, error, json, name_node, status, with_type,
};
use super::overview::{self, endpoint, stats};
use super::page;
use super::remote::{forward, requests};
use super::state::State;
use super::status::{agents, clocks, config_status, explain, scrape, view};
use crate::dynamic::WriteError;
use crate::events::LOCAL_PATH;

/// Paths that are served even at the connection limit.
const PROBES: [&str; 3] = ["/health", "/ready", "/metrics"];
/// The OpenAPI description. `tests/e2e/admin/openapi.rs` checks it against the routes.
const OPENAPI: &[u8] = include_bytes!("openapi.json");

/// Handles a request. `probes_only` is set for connections that use the probe reserve, and `stop` ends event streams.
pub(super) async fn handle(
    request: Request<Incoming>,
    state: &Arc<State>,
    probes_only: bool,
    stop: &CancellationToken,
) -> BoxedResponse {
    if let Some(response) = early_response(&request, state, probes_only).await {
        return boxed(response);
    }
    // A probe may come without a token, so it does not learn the node's ID.
    let is_probe = PROBES.contains(&request.uri().path());
    let mut response = route(request, state, stop).await;
    if !is_probe {
        name_node(&mut response, &state.table.local_id());
    }
    response
}

/// Handles an authorized request.
async fn route(request: Request<Incoming>, state: &Arc<State>, stop: &CancellationToken) -> BoxedResponse {
    if let Some(resource) = config_api::Resource::of(request.uri().path()) {
        return boxed(config_api::handle(resource, request, state).await);
    }
    let request = &request;
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    // Every node serves these routes for the whole cluster, so they ignore `?forward=`.
    match (request.method(), request.uri().path()) {
        (&Method::GET, event_stream::PATH) => event_stream::open(request, state, stop).await,
        (&Method::GET, "/status/events") => boxed(events::list(request.uri().query(), state).await),
        (&Method::GET, "/status/overview") => {
            boxed(json(&overview::collect(state, request.uri().query(), host).await))
        }
        (&Method::GET, "/status/endpoint") => {
            boxed(endpoint::handle(state, request.uri().query(), host).await)
        }
        _ => boxed(dispatch(request, state).await),
    }
}

/// The response to a request that is refused, restricted or needs no token. Returns `None` for any other.
async fn early_response(
    request: &Request<Incoming>,
    state: &State,
    probes_only: bool,
) -> Option<AdminResponse> {
    if !state.hosts.permit(request) {
        return Some(unknown_host());
    }
    if probes_only && (!PROBES.contains(&request.uri().path()) || request.uri().query().is_some()) {
        return Some(busy());
    }
    let auth = state.auth();
    // The page's files contain no cluster data, so they need no token.
    let path = request.uri().path();
    if let Some(page) = page::handle(request.method(), path, auth.guards.operators.requires_token()) {
        return Some(page);
    }
    // Until the join, the token may be revoked, and an export would lack the revocations.
    let diagnostic = Diagnostic::of(request, state);
    if auth.guards.operators.requires_token() && diagnostic.is_none() {
        state.wait_for_join().await;
    }
    let is_too_early = auth.guards.operators.requires_token() && state.is_joining();
    match authorize::refusal(request, &auth).await {
        None if is_too_early => Some(before_join(diagnostic, path, state).await),
        refusal => refusal,
    }
}

async fn before_join(diagnostic: Option<Diagnostic>, path: &str, state: &State) -> AdminResponse {
    let response = match diagnostic {
        Some(Diagnostic::Phase) => local(path, state),
        Some(Diagnostic::Metrics) => {
            let _guard = state.query_lock.lock().await;
            Some(metrics(state, joining::is_diagnostic_metric))
        }
        Some(Diagnostic::Nodes) => {
            let response = local(path, state);
            // Another node may have appeared meanwhile.
            if joining::is_alone(state) { response } else { None }
        }
        None => config_api::Resource::of(path).map(|_| config_api::refusal(WriteError::Starting)),
    };
    response.unwrap_or_else(commands::starting)
}

/// Handles an authorized request locally or forwards it.
async fn dispatch(request: &Request<Incoming>, state: &State) -> AdminResponse {
    let remote = match value(request.uri().query(), "forward").map(|node| node.parse::<NodeId>()).transpose()
    {
        Ok(node) => node.filter(|node| *node != state.table.local_id()),
        // An invalid ID is treated like an unknown one.
        Err(_) => return status(StatusCode::NOT_FOUND),
    };
    let is_command = commands::is_command(request.method(), request.uri().path());
    // Forwarded, any other method would reach the routes by which nodes change each other's state.
    if !is_command && !authorize::is_query(request.method()) {
        return not_found();
    }
    let inspected = requests::parse(request.method(), request.uri().path(), request.uri().query());
    if is_command || inspected.is_some() {
        if let Some(refusal) = commands::refusal(state, request.uri().path()) {
            return refusal;
        }
        if remote.is_some() && !state.links_authenticated {
            return commands::open_links();
        }
    }
    if let Some(node) = remote {
        return forward::to_node(&node, state, request).await;
    }
    if is_command {
        return commands::handle(request, state).await;
    }
    if let Some(inspector_query) = inspected {
        return requests::handle(inspector_query, state).await;
    }
    // With `?forward=` and this node's ID, only its own agents are listed, as for any other node.
    if request.uri().path() == agents::PATH && value(request.uri().query(), "forward").is_none() {
        return agents::collect(request.uri().query(), state).await;
    }
    if request.uri().path() == config_status::PATH && value(request.uri().query(), "forward").is_none() {
        return json(&config_status::collect(state).await);
    }
    serve_status(request.method(), request.uri().path(), request.uri().query(), state).await
}

/// Handles a request from another node. It is never forwarded again.
pub(crate) async fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    state: &State,
) -> AdminResponse {
    if commands::is_command(method, path) {
        return commands::handle_peer_request(method, path, query, state).await;
    }
    if let Some(dynamic) = &state.dynamic
        && let Some(synced) = dynamic.handle_peer_request(method, path).await
    {
        return json(&synced);
    }
    if path == crate::peer::query::CLOCK_PATH {
        return json(&clocks::now());
    }
    match requests::parse(method, path, query) {
        Some(_) if !state.links_authenticated => commands::open_links(),
        Some(inspector_query) => requests::handle(inspector_query, state).await,
        None => serve_status(method, path, query, state).await,
    }
}

/// Serves a status query from local state.
async fn serve_status(method: &Method, path: &str, query: Option<&str>, state: &State) -> AdminResponse {
    if !authorize::is_query(method) {
        return not_found();
    }
    // Not behind the query lock: other nodes poll this route, and a slow scrape must not delay their streams.
    if path == LOCAL_PATH {
        return events::local(query, state);
    }
    let _guard = match path {
        "/health" | "/ready" => None,
        _ => Some(state.query_lock.lock().await),
    };
    match path {
        "/status/explain" => return explain::explain(query, &state.explainer),
        agents::PATH => return agents::local(query, state),
        "/status/figures" => return json(&stats::collect(state, query)),
        _ => {}
    }
    match local(path, state) {
        Some(response) => response,
        None => {
            match path.strip_suffix('/').filter(|path| !path.is_empty() && local(path, state).is_some()) {
                Some(path) => redirect(path),
                None => not_found(),
            }
        }
    }
}

fn local(path: &str, state: &State) -> Option<AdminResponse> {
    let named = |id: &str| if id == "local" { Some(state.table.local_id()) } else { id.parse().ok() };
    Some(match path {
        "/health" | "/ready" if !state.watchdog.stuck().is_empty() => stuck(&state.watchdog.stuck()),
        "/health" => status(StatusCode::OK),
        "/ready" if state.lifecycle.now().is_ready() => status(StatusCode::OK),
        "/ready" => status(StatusCode::SERVICE_UNAVAILABLE),
        "/metrics" => metrics(state, |_| true),
        "/openapi.json" => with_type(StatusCode::OK, "application/json", Bytes::from_static(OPENAPI)),
        "/status/node" => json(&view::node_status(state)),
        "/status/cluster/nodes" => json(&view::nodes(&state.table.nodes())),
        "/status/cluster/endpoints" => json(&view::cluster_endpoints(&state.table.nodes())),
        "/status/upstream/endpoints" => json(&view::endpoint_counts(&state.registry)),
        "/status/upstream/agents" => json(&view::agents(state)),
        "/status/upstream/tunnels" => json(&view::tunnels(state)),
        "/status/upstream/health" => json(&view::ejected(&state.registry)),
        "/status/proxy/endpoints" => json(&view::endpoint_addresses(&state.registry)),
        "/status/revocations" => revocations::list(state),
        config_status::PATH => json(&config_status::local(state)),
        "/status/claims" => json(&state.reservations.local.status()),
        "/status/certificates" => json(&state.proxy_certificates.status()),
        "/status/plugins" => json(&state.plugins.status()),
        "/status/gossip/nodes" => json(&view::gossip_nodes(state)),
        _ => {
            let (id, show): (_, fn(&State, &NodeId) -> Option<serde_json::Value>) =
                if let Some(id) = path.strip_prefix("/status/cluster/nodes/") {
                    (id, view::node)
                } else {
                    (path.strip_prefix("/status/gossip/nodes/")?, view::gossip_node)
                };
            if id.is_empty() || id.contains('/') {
                return None;
            }
            match named(id).and_then(|id| show(state, &id)) {
                Some(node) => json(&node),
                None => status(StatusCode::NOT_FOUND),
            }
        }
    })
}

fn metrics(state: &State, includes: fn(&str) -> bool) -> AdminResponse {
    match scrape::metrics(state, includes) {
        Ok(text) => with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text.into()),
        Err(e) => with_type(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", e.to_string().into()),
    }
}

/// The 503 for a node with stalled threads, which needs a restart.
fn stuck(threads: &[&str]) -> AdminResponse {
    let message = format!("stalled threads: {}", threads.join(", "));
    error(StatusCode::SERVICE_UNAVAILABLE, "stuck", &message)
}

fn busy() -> AdminResponse {
    let mut response = error(
        StatusCode::SERVICE_UNAVAILABLE,
        "too_many_connections",
        "too many connections to the admin port: only probes are served",
    );
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

fn unknown_host() -> AdminResponse {
    error(
        StatusCode::MISDIRECTED_REQUEST,
        "unknown_host",
        "host not allowed on the admin port; use an IP address, or add the name to admin.allowed_hosts",
    )
}

fn not_found() -> AdminResponse {
    with_type(StatusCode::NOT_FOUND, "text/plain", Bytes::from_static(b"404 page not found"))
}

fn redirect(path: &str) -> AdminResponse {
    let mut response = status(StatusCode::MOVED_PERMANENTLY);
    if let Ok(location) = HeaderValue::from_str(path) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}
