//! TCP connections whose endpoint is known from their port or their TLS server name.

use std::sync::Arc;

use piko_net::Conn;
use piko_net::limiter::ConnState;
use piko_wire::EndpointKey;
use piko_wire::headers::TCP_UPGRADE_TOKEN;
use pingora_core::apps::HttpServerApp as _;
use pingora_core::server::ShutdownWatch;

use crate::downstream::conn::ConnInfo;
use crate::downstream::raw::{self, Entrance, RawTcp};
use crate::downstream::session;
use crate::proxy::worker::WorkerProxy;
use crate::replicated::reservations::ReservationTable;

/// Runs the connection through the lifecycle, as if its client had requested a TCP upgrade.
///
/// The connection is closed instead if the endpoint is no longer public at this entrance. A reload may have removed the
/// entrance, together with its guards.
pub(super) async fn serve(
    conn: Conn,
    endpoint: &EndpointKey,
    entrance: Entrance<'_>,
    worker: &WorkerProxy,
    shutdown: &ShutdownWatch,
) {
    let serving = Arc::clone(&worker.load());
    if owner(&serving.snapshot.reservations.load(), entrance) != Some(endpoint) {
        return;
    }

    let Ok(head) = raw::request(endpoint, entrance, TCP_UPGRADE_TOKEN) else { return };
    // The server may speak first, so no read timeout applies.
    conn.permit().set(ConnState::Busy);
    let mut info = ConnInfo::of(&conn);
    // A public port has already counted the connection against its tenant's share.
    if let Entrance::Port(_) = entrance {
        info.share = None;
    }

    let exchange = Arc::new(RawTcp::new(conn, &head));
    serving.proxy.process_new_http(session::new(head, None, exchange.clone(), &info), shutdown).await;
    if let Some(exchange) = Arc::into_inner(exchange) {
        exchange.close().await;
    }
}

/// The endpoint that currently holds a public port or a TLS server name.
fn owner<'a>(table: &'a ReservationTable, entrance: Entrance<'_>) -> Option<&'a EndpointKey> {
    match entrance {
        Entrance::Port(port) => table.port(port),
        Entrance::ServerName(name) => table.tls_endpoint(name).map(|(endpoint, _)| endpoint),
    }
}
