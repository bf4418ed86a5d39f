//! Serves a TCP connection whose endpoint is known from its port or its TLS server name.

use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_net::Conn;
use piko_net::limiter::ConnState;
use piko_wire::EndpointKey;
use piko_wire::headers::TCP_UPGRADE_TOKEN;
use pingora_core::apps::HttpServerApp as _;
use pingora_core::server::ShutdownWatch;

use crate::downstream::conn::ConnInfo;
use crate::downstream::raw::{self, RawTcp};
use crate::downstream::session;
use crate::proxy::snapshot::Snapshot;

/// `host` is the server name, or empty.
pub(super) async fn serve(
    conn: Conn,
    endpoint: &EndpointKey,
    host: &str,
    snapshot: &ArcSwap<Snapshot>,
    shutdown: &ShutdownWatch,
) {
    let Ok(head) = raw::request(endpoint, host, TCP_UPGRADE_TOKEN) else { return };
    // The server may speak first, so no read timeout applies.
    conn.permit().set(ConnState::Busy);
    let info = ConnInfo::of(&conn);
    let exchange = Arc::new(RawTcp::new(conn, &head));
    let proxy = snapshot.load().proxy.clone();
    proxy.process_new_http(session::new(head, None, exchange.clone(), &info), shutdown).await;
    if let Some(exchange) = Arc::into_inner(exchange) {
        exchange.close().await;
    }
}
