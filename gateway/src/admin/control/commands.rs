//! Admin commands. They require `admin.auth`, because an open port cannot tell who is authorized.
//!
//! | Command | Effect |
//! |---|---|
//! | `POST /reload` | The program reloads the configuration. |
//! | `POST /drain` | Moves agents and clients to other nodes. `GET /status/node` shows how many remain. |
//! | `DELETE /drain` | Cancels the drain. |
//! | `POST /tunnels/kick?id=NUMBER` | Makes one agent reconnect. |
//! | `POST /certificates/renew?name=NAME` | Orders a certificate ahead of its time. |
//! | `POST /revocations?id=ID` | Revokes tokens on all nodes. |
//!
//! All but `/reload` can target another node with `?forward=`. Nodes accept forwarded commands only over links that are
//! authenticated with the cluster secret.

use std::time::Duration;

use http::{Method, Request, StatusCode};
use tracing::info;

use super::reload;
use super::revocations;
use crate::admin::message::query::value;
use crate::admin::message::response::{AdminResponse, error, json};
use crate::admin::state::State;
use crate::admin::status::view;
use crate::peer::readiness::{self, Readiness};
use crate::runtime::phase::Phase;

/// Whether the request is an admin command.
pub(crate) fn is_command(method: &Method, path: &str) -> bool {
    matches!(
        (method, path),
        (&Method::POST, "/reload" | "/drain" | "/tunnels/kick" | "/revocations" | "/certificates/renew")
            | (&Method::DELETE, "/drain")
    )
}

/// Returns the error response if commands and inspector queries are not allowed on this port.
pub(crate) fn refusal(state: &State, path: &str) -> Option<AdminResponse> {
    if !state.auth().guards.operators.requires_token() {
        let alternative = match path {
            "/reload" => ", or send the node SIGHUP",
            _ => "",
        };
        let message = format!(
            "admin commands and access to agents' requests require authentication on this port; set admin.auth and \
             pass a token from `piko token new --admin`{alternative}"
        );
        return Some(error(StatusCode::FORBIDDEN, "open_port", &message));
    }
    None
}

pub(crate) fn open_links() -> AdminResponse {
    let message = "links between nodes are not authenticated, so admin commands and agents' requests are not \
                   forwarded; set cluster.secret, or use that node's admin port";
    error(StatusCode::FORBIDDEN, "open_links", message)
}

/// Executes a command on this node.
pub(crate) async fn handle<B>(request: &Request<B>, state: &State) -> AdminResponse {
    match request.uri().path() {
        "/reload" => reload::handle(state).await,
        path => execute(request.method(), path, request.uri().query(), state).await,
    }
}

/// Executes a command forwarded by another node, which has already authenticated the caller.
pub(crate) async fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    state: &State,
) -> AdminResponse {
    if state.links_authenticated { execute(method, path, query, state).await } else { open_links() }
}

async fn execute(method: &Method, path: &str, query: Option<&str>, state: &State) -> AdminResponse {
    match (method, path) {
        (&Method::POST, "/drain") => drain(state).await,
        (&Method::DELETE, "/drain") => resume(state),
        (&Method::POST, "/tunnels/kick") => kick(query, state),
        (&Method::POST, "/certificates/renew") => renew(query, state).await,
        // It would count itself as the whole cluster.
        (&Method::POST, "/revocations") if state.is_joining() => starting(),
        (&Method::POST, "/revocations") => revocations::revoke(query, state).await,
        _ => error(
            StatusCode::BAD_REQUEST,
            "not_forwarded",
            "this command cannot be forwarded; use the node's own admin port",
        ),
    }
}

pub(crate) fn starting() -> AdminResponse {
    let message = "this node has not joined the cluster yet, or has no keys to verify tokens; see its log";
    error(StatusCode::CONFLICT, "starting", message)
}

async fn drain(state: &State) -> AdminResponse {
    if !another_node_ready(state).await {
        return no_other_node();
    }
    let mut started = false;
    let phase = state.lifecycle.drain(|| {
        info!("drained by admin command: moving agents and clients to other nodes");
        // No deadline, because the node keeps running.
        state.tunnels.drain(Duration::ZERO);
        started = true;
    });
    // The other node may have been drained concurrently. If so, roll back.
    if started && !another_node_ready(state).await {
        resume(state);
        return no_other_node();
    }
    phase_response(phase, Phase::Drained, state)
}

fn no_other_node() -> AdminResponse {
    let message = "no other node is ready to take over agents and clients; to stop this node, send SIGTERM";
    error(StatusCode::CONFLICT, "no_other_node", message)
}

async fn another_node_ready(state: &State) -> bool {
    readiness::of_others(&state.links).await == Readiness::SomeReady
}

fn resume(state: &State) -> AdminResponse {
    let phase = state.lifecycle.resume(|| {
        info!("no longer drained: ready again");
        state.tunnels.admit();
    });
    phase_response(phase, Phase::Serving, state)
}

fn phase_response(phase: Phase, wanted: Phase, state: &State) -> AdminResponse {
    match phase {
        Phase::Starting => starting(),
        Phase::Leaving if wanted == Phase::Serving => {
            error(StatusCode::CONFLICT, "draining", "this node is shutting down and cannot be resumed")
        }
        _ => json(&view::node_status(state)),
    }
}

async fn renew(query: Option<&str>, state: &State) -> AdminResponse {
    let Some(name) = value(query, "name") else {
        let message = "specify a certificate with ?name=NAME; see /status/certificates";
        return error(StatusCode::BAD_REQUEST, "bad_query", message);
    };
    let Some(certificate) = state.proxy_certificates.renew(&name).await else {
        let message = "this node orders no certificate for that name; see `piko status certificates`";
        return error(StatusCode::NOT_FOUND, "no_such_certificate", message);
    };
    info!(%name, "certificate renewal requested by admin command");
    json(&serde_json::json!({ "node": state.table.local_id(), "certificate": certificate }))
}

/// Drains one tunnel. Its agent first connects to another node, or to this one again if there is no other.
fn kick(query: Option<&str>, state: &State) -> AdminResponse {
    let Some(id) = value(query, "id").and_then(|id| id.parse().ok()) else {
        let message = "specify a tunnel with ?id=NUMBER; see /status/upstream/tunnels";
        return error(StatusCode::BAD_REQUEST, "bad_query", message);
    };
    if !state.tunnels.drain_one(id) {
        return error(StatusCode::NOT_FOUND, "no_such_tunnel", "this node has no such tunnel");
    }
    info!(tunnel = %id, "tunnel kicked by admin command");
    json(&serde_json::json!({ "node": state.table.local_id(), "kicked": id }))
}
