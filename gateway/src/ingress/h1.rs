//! The HTTP/1 connection loop. Requests are served one at a time, each as a custom Pingora session.

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use piko_net::Conn;
use piko_net::limiter::ConnState;
use pingora_core::apps::HttpServerApp as _;
use pingora_core::server::ShutdownWatch;
use tokio::task::yield_now;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::hold::HoldOutcome;
use crate::downstream::h1::exchange::Http1;
use crate::downstream::head::{connection, parse};
use crate::downstream::{conn, session};
use crate::proxy::worker::WorkerProxy;

/// Serves a client connection until it closes. [`Conn`] enforces the header, idle and write timeouts. Each request uses
/// the current snapshot. `close_idle` closes the connection before its first request, and `close_kept_alive` between
/// requests.
pub(crate) async fn serve(
    conn: Conn,
    hold: HoldOutcome,
    worker: &WorkerProxy,
    shutdown: &ShutdownWatch,
    close_idle: &CancellationToken,
    close_kept_alive: &CancellationToken,
) {
    let watch = conn.watch();
    let info = conn::ConnInfo::of(&conn);
    let connection = Arc::<connection::Connection>::default();
    let mut exchange = Arc::new(Http1::new(conn));
    // The signal is registered once, not for every request.
    let mut close_idle = pin!(close_idle.cancelled());
    let mut is_first_request = true;
    let mut is_lingering_needed = true;
    loop {
        // The previous request's session has been dropped, so nothing else holds the exchange.
        let Some(next) = Arc::get_mut(&mut exchange) else { return };
        let max_header_bytes = worker.load().max_header_bytes;
        let mut closing = false;
        let head = loop {
            tokio::select! {
                biased;
                head = next.next(max_header_bytes) => break head,
                () = &mut close_idle, if !closing => closing = true,
            }
            // Serve a partially received request: the client could not tell that it had been dropped.
            if !next.has_buffered_input() {
                break None;
            }
        };
        let Some(head) = head else {
            // No response is at risk, and an idle client may not notice the close for the whole of a lingering one.
            is_lingering_needed = !closing;
            break;
        };

        watch.set(ConnState::Busy);
        let (head, framing) = match head {
            Ok(mut head) => {
                head.extensions_mut().insert(connection.clone());
                let framing = parse::framing(&head, parse::protocols(&head).as_ref());
                (head, framing)
            }
            Err(refused) => (refused.head, Err(refused.failure)),
        };
        next.begin(&head, framing.ok());
        if hold == HoldOutcome::EndedLate && is_first_request && Box::pin(next.has_client_left()).await {
            return debug!("client left while the node held it");
        }
        let session = session::new(head, framing.err(), exchange.clone(), &info);
        let proxy = worker.load().proxy.clone();
        proxy.process_new_http(session, shutdown).await;

        let Some(done) = Arc::get_mut(&mut exchange) else { return };
        if !done.finish() {
            break;
        }
        if is_first_request {
            is_first_request = false;
            close_idle.set(close_kept_alive.cancelled());
        }
        let pipelined = done.has_buffered_input();
        watch.set(if pipelined { ConnState::Head } else { ConnState::Idle });
        if pipelined {
            // A client may pipeline hundreds of requests, so let other tasks run.
            yield_now().await;
        }
    }

    let Some(exchange) = Arc::into_inner(exchange) else { return };
    // The connection counts against no tenant's share while it lingers.
    watch.set(ConnState::Closing);
    let closing = exchange.close();
    if is_lingering_needed {
        closing.await;
    } else {
        // One poll sends the end of the stream.
        closing.now_or_never();
    }
}
