//! The parking of a connection that has reached the wrong node. While it stays open, a load balancer that picks the
//! node with the fewest connections counts it, and so sends the agent's next one elsewhere.

use std::sync::Arc;

use http::{HeaderMap, Request};
use hyper::body::Incoming;
use piko_net::limiter::StateHandle;
use piko_tunnel::handshake::{self, Upgrade};
use piko_tunnel::limits::PARK_TIMEOUT;
use piko_tunnel::resume::handshake::Greeting;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::steps::into_tunnel_io;
use crate::upstream::state::PortState;

/// Returns whether this node has a link to a node that the agent has no tunnel to. The cluster's size would not do,
/// since it still counts a node that has just crashed.
pub(crate) fn has_other_node(headers: &HeaderMap, shared: &PortState) -> bool {
    shared.links.nodes().iter().any(|id| !handshake::is_known(headers, id.as_str()))
}

/// Parks the connection until the agent ends it or [`PARK_TIMEOUT`] passes, and returns the headers of the 101. A full
/// port may still evict the connection.
pub(crate) fn accept(
    mut request: Request<Incoming>,
    kind: Upgrade,
    conn_state: &StateHandle,
    shared: &Arc<PortState>,
) -> HeaderMap {
    let upgrade = hyper::upgrade::on(&mut request);
    let settings = shared.options.tunnel.clone();
    let parked = async move {
        let mut io = into_tunnel_io(upgrade.await.ok()?, kind, &settings).await;
        Greeting::Parked.send(&mut io).await.ok()?;
        io.read_u8().await.ok()
    };
    let parked = shared.abort.clone().run_until_cancelled_owned(timeout(PARK_TIMEOUT, parked));
    let task = shared.tasks.spawn(parked);
    conn_state.set_task(task.abort_handle());
    handshake::accepted(kind, request.headers(), shared.options.node_id.as_str())
}
