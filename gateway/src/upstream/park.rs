//! A connection that has reached the wrong node. While it stays open, a load balancer that picks the node with the fewest
//! connections counts it, and so sends the agent's next one elsewhere.

use std::sync::Arc;

use http::{HeaderMap, Request};
use hyper::body::Incoming;
use piko_net::limiter::StateHandle;
use piko_tunnel::handshake::{self, Upgrade};
use piko_tunnel::limits::PARK_TIMEOUT;
use piko_tunnel::resume::handshake::Greeting;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::handshake::raw;
use super::shared::Shared;

/// Returns the headers of the 101. A full port may still evict the connection.
pub(super) fn accept(
    mut request: Request<Incoming>,
    kind: Upgrade,
    watch: &StateHandle,
    shared: &Arc<Shared>,
) -> HeaderMap {
    let (upgrade, settings) = (hyper::upgrade::on(&mut request), shared.options.tunnel.clone());
    let parked = async move {
        let mut io = raw(upgrade.await.ok()?, kind, &settings).await;
        Greeting::Parked.send(&mut io).await.ok()?;
        io.read_u8().await.ok()
    };
    let task =
        shared.tunnels.spawn(shared.abort.clone().run_until_cancelled_owned(timeout(PARK_TIMEOUT, parked)));
    watch.set_task(task.abort_handle());
    handshake::accepted(kind, request.headers(), shared.options.node_id.as_str())
}
