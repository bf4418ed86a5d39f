//! Serves a TCP connection whose endpoint is known from its port or its TLS server name.

use std::sync::Arc;

use piko_net::Conn;
use piko_net::limiter::ConnState;
use piko_wire::EndpointKey;
use piko_wire::headers::TCP_UPGRADE_TOKEN;
use pingora_core::apps::HttpServerApp as _;
use pingora_core::server::ShutdownWatch;

use crate::downstream::conn::ConnInfo;
use crate::downstream::raw::{self, RawTcp};
use crate::downstream::session;
use crate::proxy::worker::WorkerProxy;
use crate::replicated::reservations::ReservationTable;

/// `host` is the server name, or empty. `owner` finds the endpoint that is public there: a reload may have taken that
/// away, together with its guards.
pub(super) async fn serve(
    conn: Conn,
    endpoint: &EndpointKey,
    host: &str,
    owner: impl FnOnce(&ReservationTable) -> Option<&EndpointKey>,
    worker: &WorkerProxy,
    shutdown: &ShutdownWatch,
) {
    let serving = Arc::clone(&worker.load());
    if owner(&serving.snapshot.reservations.load()) != Some(endpoint) {
        return;
    }
    let Ok(head) = raw::request(endpoint, host, TCP_UPGRADE_TOKEN) else { return };
    // The server may speak first, so no read timeout applies.
    conn.permit().set(ConnState::Busy);
    let mut info = ConnInfo::of(&conn);
    // A public port has counted it already.
    info.share.take_if(|_| host.is_empty());
    let exchange = Arc::new(RawTcp::new(conn, &head));
    serving.proxy.process_new_http(session::new(head, None, exchange.clone(), &info), shutdown).await;
    if let Some(exchange) = Arc::into_inner(exchange) {
        exchange.close().await;
    }
}
