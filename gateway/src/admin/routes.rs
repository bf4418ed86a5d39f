//! Admin routes: status queries (`GET` and `HEAD`, optionally with `?forward=<node id>`) and commands.

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use hyper::body::Incoming;
use piko_auth::Denied;
use piko_wire::{NodeId, Protocol};

use super::query::value;
use super::response::{Answer, error, json, status, with_type};
use super::state::State;
use super::{commands, forward, overview, page, requests, scrape, stats, view};
use crate::proxy::Question;

/// Paths that are served even at the connection limit.
const PROBES: [&str; 3] = ["/health", "/ready", "/metrics"];

/// Handles a request locally or forwards it. `probes_only` is set for connections that use the probe reserve.
pub(super) async fn answer(request: &Request<Incoming>, state: &State, probes_only: bool) -> Answer {
    if !state.hosts.permit(request) {
        return wrong_host();
    }
    if probes_only && (!PROBES.contains(&request.uri().path()) || request.uri().query().is_some()) {
        return busy();
    }
    // The page's files contain no cluster data, so they need no token.
    if let Some(page) = page::answer(request.method(), request.uri().path(), state.auth.load().asks()) {
        return page;
    }
    match state.auth.load_full().admit(request.headers(), None).await {
        Ok(_) => {}
        // The token cannot be verified, but failing the liveness probe would restart the node and drop its clients.
        Err(Denied::KeysUnavailable) if request.uri().path() == "/health" => {
            return here(request.method(), "/health", None, state).await;
        }
        Err(denied) => return refuse(denied),
    }
    let away = match value(request.uri().query(), "forward").map(|node| node.parse::<NodeId>()).transpose() {
        Ok(node) => node.filter(|node| *node != state.table.local_id()),
        // An invalid ID is treated like an unknown one.
        Err(_) => return status(StatusCode::NOT_FOUND),
    };
    let order = commands::is_one(request.method(), request.uri().path());
    let inspected = requests::question(request.method(), request.uri().path(), request.uri().query());
    if (order || inspected.is_some())
        && let Some(refusal) = commands::refusal(state, away.is_some())
    {
        return refusal;
    }
    if let Some(node) = away {
        return forward::to(&node, state, request).await;
    }
    if order {
        return commands::answer(request, state).await;
    }
    if let Some(question) = inspected {
        return requests::answer(question, state).await;
    }
    if request.method() == Method::GET && request.uri().path() == "/status/overview" {
        return json(&overview::of(state, request.uri().query()).await);
    }
    here(request.method(), request.uri().path(), request.uri().query(), state).await
}

/// Handles a request from another node. It is never forwarded again.
pub(crate) async fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    state: &State,
) -> Answer {
    if commands::is_one(method, path) {
        return commands::handle_peer_request(method, path, query, state).await;
    }
    match requests::question(method, path, query) {
        Some(_) if !state.proven => commands::open_links(),
        Some(question) => requests::answer(question, state).await,
        None => here(method, path, query, state).await,
    }
}

/// Serves a status query from local state.
async fn here(method: &Method, path: &str, query: Option<&str>, state: &State) -> Answer {
    if *method != Method::GET && *method != Method::HEAD {
        return not_found();
    }
    let _turn = match path {
        "/health" | "/ready" => None,
        _ => Some(state.turn.lock().await),
    };
    match path {
        "/status/explain" => return explain(query, state),
        "/status/figures" => return json(&stats::now(state, query)),
        _ => {}
    }
    match local(path, state) {
        Some(answer) => answer,
        None => {
            match path.strip_suffix('/').filter(|path| !path.is_empty() && local(path, state).is_some()) {
                Some(path) => moved(path),
                None => not_found(),
            }
        }
    }
}

fn local(path: &str, state: &State) -> Option<Answer> {
    let named = |id: &str| if id == "local" { Some(state.table.local_id()) } else { id.parse().ok() };
    Some(match path {
        "/health" | "/ready" if !state.watchdog.stuck().is_empty() => stuck(&state.watchdog.stuck()),
        "/health" => status(StatusCode::OK),
        "/ready" if state.lifecycle.now().is_ready() => status(StatusCode::OK),
        "/ready" => status(StatusCode::SERVICE_UNAVAILABLE),
        "/metrics" => metrics(state),
        "/status/node" => json(&view::now(state)),
        "/status/cluster/nodes" => json(&view::nodes(&state.table.nodes())),
        "/status/cluster/endpoints" => json(&view::endpoints_of_all(&state.table.nodes())),
        "/status/upstream/endpoints" => json(&view::endpoint_counts(&state.registry)),
        "/status/upstream/agents" => json(&view::agents(state)),
        "/status/upstream/tunnels" => json(&view::tunnels(&state.registry)),
        "/status/upstream/health" => json(&view::set_aside(&state.registry)),
        "/status/proxy/endpoints" => json(&view::endpoint_addresses(&state.registry)),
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

fn metrics(state: &State) -> Answer {
    match scrape::metrics(state) {
        Ok(text) => with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text.into()),
        Err(e) => with_type(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", e.to_string().into()),
    }
}

/// Explains how a request would be routed: `?endpoint=NAME`, `?host=HOST` or both, plus `&protocol=tcp` for TCP.
fn explain(query: Option<&str>, state: &State) -> Answer {
    let (endpoint, host, protocol) =
        (value(query, "endpoint"), value(query, "host"), value(query, "protocol"));
    let protocol = match protocol.as_deref() {
        None | Some("http") => Protocol::Http,
        Some("tcp") => Protocol::Tcp,
        Some(_) => return error(StatusCode::BAD_REQUEST, "bad_query", "protocol must be http or tcp"),
    };
    if endpoint.is_none() && host.is_none() {
        let words = "specify ?endpoint=NAME, ?host=HOST, or both";
        return error(StatusCode::BAD_REQUEST, "bad_query", words);
    }
    json(&state.explainer.explain(Question {
        endpoint: endpoint.as_deref(),
        host: host.as_deref(),
        protocol,
    }))
}

/// The 503 for a node with stalled threads, which needs a restart.
fn stuck(threads: &[&str]) -> Answer {
    let words = format!("stalled threads: {}", threads.join(", "));
    error(StatusCode::SERVICE_UNAVAILABLE, "stuck", &words)
}

fn busy() -> Answer {
    let mut answer = error(
        StatusCode::SERVICE_UNAVAILABLE,
        "too_many_connections",
        "too many connections to the admin port: only probes are served",
    );
    answer.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    answer
}

fn wrong_host() -> Answer {
    error(
        StatusCode::MISDIRECTED_REQUEST,
        "unknown_host",
        "host not allowed on the admin port; use an IP address, or add the name to admin.allowed_hosts",
    )
}

fn refuse(denied: Denied) -> Answer {
    let mut answer = error(denied.status(), denied.code(), denied.message());
    let (name, value) = match denied {
        Denied::KeysUnavailable => (header::RETRY_AFTER, "1"),
        _ => (header::WWW_AUTHENTICATE, "Bearer"),
    };
    answer.headers_mut().insert(name, HeaderValue::from_static(value));
    answer
}

fn not_found() -> Answer {
    with_type(StatusCode::NOT_FOUND, "text/plain", Bytes::from_static(b"404 page not found"))
}

fn moved(path: &str) -> Answer {
    let mut answer = status(StatusCode::MOVED_PERMANENTLY);
    if let Ok(location) = HeaderValue::from_str(path) {
        answer.headers_mut().insert(header::LOCATION, location);
    }
    answer
}
