//! What an admin port does when it is told to, where it asks for tokens: an order is for who may give it, and an open
//! port cannot tell.
//!
//! | Order | What is done |
//! |---|---|
//! | `POST /reload` | the configuration is read again, by the program |
//! | `POST /drain` | agents and clients are sent to other nodes; `GET /status/node` says how many are left |
//! | `DELETE /drain` | that is taken back |
//! | `POST /tunnels/kick?id=NUMBER` | one agent is sent away, and may come back |
//!
//! All but the first may be for another node (`?forward=`). It takes them over links on which both ends have proved that
//! they know the cluster's secret, and over no others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{Method, Request, StatusCode};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::info;

use super::command::Order;
use super::query::value;
use super::response::{Answer, error, json};
use super::state::State;
use super::view;
use crate::cluster::RemoteNode;
use crate::peer::query;
use crate::phase::Phase;

/// How long other nodes have to say whether they serve.
const WITHIN: Duration = Duration::from_secs(2);

/// Is this an order?
pub(super) fn is_one(method: &Method, path: &str) -> bool {
    matches!(
        (method, path),
        (&Method::POST, "/reload" | "/drain" | "/tunnels/kick") | (&Method::DELETE, "/drain")
    )
}

/// Why an order is not taken, if it is not, nor a question about an agent's requests. `away`: it is for another node.
pub(super) fn refusal(state: &State, away: bool) -> Option<Answer> {
    if !state.auth.load().asks() {
        let words = "this port asks for no tokens, so it takes no orders, nor shows it an agent's requests; set \
                     admin.auth, or send signals";
        return Some(error(StatusCode::FORBIDDEN, "open_port", words));
    }
    (away && !state.proven).then(open_links)
}

pub(super) fn open_links() -> Answer {
    let words = "links between nodes are open to everybody here, so neither orders nor agents' requests go over them; \
                 set cluster.secret, or ask that node's own port";
    error(StatusCode::FORBIDDEN, "open_links", words)
}

/// Carries an order out on this node.
pub(super) async fn answer<B>(request: &Request<B>, state: &State) -> Answer {
    match request.uri().path() {
        "/reload" => reload(state).await,
        path => here(request.method(), path, request.uri().query(), state).await,
    }
}

/// Carries out what another node passes on: it has checked who gave the order.
pub(super) async fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    state: &State,
) -> Answer {
    if state.proven { here(method, path, query, state).await } else { open_links() }
}

async fn here(method: &Method, path: &str, query: Option<&str>, state: &State) -> Answer {
    match (method, path) {
        (&Method::POST, "/drain") => drain(state).await,
        (&Method::DELETE, "/drain") => resume(state),
        (&Method::POST, "/tunnels/kick") => kick(query, state),
        _ => error(StatusCode::BAD_REQUEST, "not_forwarded", "that is for the node's own port"),
    }
}

async fn reload(state: &State) -> Answer {
    // The program takes no orders while its node leaves: one would wait for ever.
    let mut phase = state.lifecycle.watch();
    let done = async {
        let (reply, told) = oneshot::channel();
        state.orders.send(Order::Reload(reply)).await.ok()?;
        told.await.ok()
    };
    let leaves = async {
        let _ = phase.wait_for(|phase| *phase == Phase::Leaving).await;
    };
    let done = tokio::select! {
        done = done => done,
        () = leaves => None,
    };
    match done {
        Some(Ok(taken)) => json(&taken),
        Some(Err(why)) => error(StatusCode::UNPROCESSABLE_ENTITY, "configuration_refused", &why),
        None => error(StatusCode::SERVICE_UNAVAILABLE, "draining", "this node is leaving"),
    }
}

fn starting() -> Answer {
    let words = "this node has not joined the cluster yet, or has no keys to check tokens by; see its log";
    error(StatusCode::CONFLICT, "starting", words)
}

async fn drain(state: &State) -> Answer {
    if !another_serves(state).await {
        return no_other_node();
    }
    let mut begun = false;
    let phase = state.lifecycle.drain(|| {
        info!("drained by order: agents and clients are sent to other nodes");
        // There is no hurry: this node stays.
        state.tunnels.drain(Duration::ZERO);
        begun = true;
    });
    // The other one may have been drained in the same moment. Whoever sees that goes back.
    if begun && !another_serves(state).await {
        resume(state);
        return no_other_node();
    }
    turned(phase, Phase::Drained, state)
}

fn no_other_node() -> Answer {
    let words =
        "no other node serves, so agents and clients have nowhere to go; to end this one, send SIGTERM";
    error(StatusCode::CONFLICT, "no_other_node", words)
}

/// Is there another node that takes agents and clients? One that is drained itself is there, and takes none, so each is
/// asked.
async fn another_serves(state: &State) -> bool {
    let is_ready = |node: Arc<RemoteNode>| async move {
        let asked = query::query(&state.links, &node.id, &Method::GET, "/ready");
        matches!(timeout(WITHIN, asked).await, Ok(Ok(answer)) if answer.status.is_success())
    };
    let mut asked: FuturesUnordered<_> = state.table.active_remotes().into_iter().map(is_ready).collect();
    while let Some(ready) = asked.next().await {
        if ready {
            return true;
        }
    }
    false
}

fn resume(state: &State) -> Answer {
    let phase = state.lifecycle.resume(|| {
        info!("no longer drained: ready again");
        state.tunnels.admit();
    });
    turned(phase, Phase::Serving, state)
}

fn turned(phase: Phase, wanted: Phase, state: &State) -> Answer {
    match phase {
        Phase::Starting => starting(),
        Phase::Leaving if wanted == Phase::Serving => {
            error(StatusCode::CONFLICT, "draining", "this node shuts down, which cannot be taken back")
        }
        _ => json(&view::now(state)),
    }
}

/// One agent connects elsewhere, or here again where there is no other node, and leaves this tunnel then.
fn kick(query: Option<&str>, state: &State) -> Answer {
    let Some(id) = value(query, "id").and_then(|id| id.parse().ok()) else {
        let words = "say which tunnel: ?id=NUMBER, as /status/upstream/tunnels has it";
        return error(StatusCode::BAD_REQUEST, "bad_query", words);
    };
    if !state.tunnels.drain_one(id) {
        return error(StatusCode::NOT_FOUND, "no_such_tunnel", "this node has no such tunnel (any more)");
    }
    info!(tunnel = %id, "an agent is sent away by order");
    json(&serde_json::json!({ "node": state.table.local_id(), "kicked": id }))
}
