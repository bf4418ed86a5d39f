//! HTTP/1 clients: one connection's requests, each served before the next is looked at.
//!
//! Pingora's own HTTP/1 session reads a bare LF in a chunk's extensions, drops trailers, dates answers anew and
//! refuses targets and heads without a code. This one is strict (RFC 9112), gives each request to Pingora's
//! lifecycle as a custom session, and keeps an [`crate::downstream::exchange::Exchange`] that both ends of its bytes use.

use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_net::Conn;
use piko_net::limiter::ConnState;
use pingora_core::apps::HttpServerApp as _;
use pingora_core::server::ShutdownWatch;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;

use crate::downstream::h1::exchange::Http1;

use crate::downstream::{conn, session};
use crate::proxy::head::{ntlm, parse};
use crate::proxy::snapshot::Snapshot;

/// Serves one client's connection to its end. The connection itself keeps the time of heads, of idleness and of
/// clients that do not read. `serving`: what each request is served by. `close_idle`: ends it between two requests.
pub(crate) async fn serve(
    conn: Conn,
    snapshot: &ArcSwap<Snapshot>,
    shutdown: &ShutdownWatch,
    close_idle: &CancellationToken,
) {
    let (watch, digest) = (conn.watch(), conn::digest(&conn));
    let ntlm_state = Arc::<ntlm::Connection>::default();
    let mut exchange = Arc::new(Http1::new(conn));
    loop {
        // Nobody else holds it between two requests.
        let Some(next) = Arc::get_mut(&mut exchange) else { return };
        let max_header_bytes = snapshot.load().max_header_bytes;
        let mut closing = false;
        let head = loop {
            tokio::select! {
                biased;
                head = next.next(max_header_bytes) => break head,
                () = close_idle.cancelled(), if !closing => closing = true,
            }
            // A request whose head has begun to come is served: its client could not tell that it was dropped.
            if !next.has_buffered_input() {
                break None;
            }
        };
        let Some(head) = head else { break };
        watch.set(ConnState::Busy);
        let (head, framing) = match head {
            Ok(mut head) => {
                head.extensions_mut().insert(ntlm_state.clone());
                let framing = parse::framing(&head, parse::protocols(&head).as_ref());
                (head, framing)
            }
            Err(refused) => (refused.head, Err(refused.failure)),
        };
        next.begin(&head, framing.ok());
        let session = session::new(head, framing.err(), exchange.clone(), digest.clone());
        let proxy = snapshot.load().proxy.clone();
        proxy.process_new_http(session, shutdown).await;
        let Some(done) = Arc::get_mut(&mut exchange) else { return };
        if !done.finish() {
            break;
        }
        let pipelined = done.has_buffered_input();
        watch.set(if pipelined { ConnState::Head } else { ConnState::Idle });
        if pipelined {
            // A client may have sent hundreds at once: others on this thread go first.
            yield_now().await;
        }
    }
    if let Some(exchange) = Arc::into_inner(exchange) {
        exchange.close().await;
    }
}
