//! The lanes of an agent's tunnel: up to one per worker, and bulk lanes.
//!
//! A tunnel runs on one worker, but its clients are on all of them. A busy agent therefore opens extra connections
//! (lanes) under the tunnel's bundle name. A worker with a lane sends its requests over it without waking another
//! thread or sharing a lock. All lanes together count as one upstream.

use std::net::SocketAddr;
use std::sync::Arc;

use http::HeaderMap;
use piko_tunnel::handshake::{BULK, BUNDLE};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::node;
use tracing::debug;

use super::suspension;
use crate::route::lane;
use crate::runtime::workers;
use crate::upstream::agent::BundleName;
use crate::upstream::inventory::{Resumption, Tunnel, Tunnels};
use crate::upstream::state::PortState;

/// A lane whose handshake is accepted.
pub(crate) struct Lane {
    tunnel: Arc<Tunnel>,
    is_bulk: bool,
}

/// The reason a lane is rejected. The agent retries or continues without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LaneRejection {
    /// This node has no such bundle: a load balancer picked another node, or the tunnel is gone.
    Unknown,
    /// The tunnel is suspended, or gets no new streams.
    Unavailable,
    /// The worker that accepted the connection already has a lane.
    Taken,
}

impl LaneRejection {
    pub(crate) fn code(self) -> &'static str {
        match self {
            LaneRejection::Unknown | LaneRejection::Unavailable => "unknown_bundle",
            LaneRejection::Taken => "lane_taken",
        }
    }
}

impl Lane {
    /// Looks up the bundle named in a handshake. Returns `Ok(None)` if the handshake is for a new tunnel instead of a
    /// lane.
    pub(crate) fn requested(headers: &HeaderMap, tunnels: &Tunnels) -> Result<Option<Lane>, LaneRejection> {
        let Some(bundle) = headers.get(BUNDLE) else { return Ok(None) };
        let tunnel =
            BundleName::parse(bundle).and_then(|name| tunnels.get(name)).ok_or(LaneRejection::Unknown)?;
        let worker = workers::current().ok_or(LaneRejection::Unknown)?;
        if !tunnel.target.accepts() {
            return Err(LaneRejection::Unavailable);
        }

        let is_bulk = headers.contains_key(BULK);
        if !is_bulk && tunnel.target.has_lane(worker) {
            return Err(LaneRejection::Taken);
        }
        Ok(Some(Lane { tunnel, is_bulk }))
    }

    /// Runs the lane from the handshake to its end.
    pub(crate) async fn run(
        self,
        io: BoxIo,
        from: SocketAddr,
        resumption: Option<Resumption>,
        shared: &PortState,
    ) {
        let Lane { tunnel, is_bulk } = self;
        let handshake = node::handshake(io, &shared.options.tunnel);
        let (opener, driver, control) = match shared.abort.run_until_cancelled(handshake).await {
            Some(Ok(parts)) => parts,
            Some(Err(error)) => return debug!(%error, "lane handshake failed"),
            None => return,
        };

        let attached = shared.options.tunnels.attach(&tunnel, opener.windows(), from, resumption);
        // This check follows the attachment, so that the tunnel's task either sees this lane or has already closed.
        if tunnel.line().link().is_closed() {
            return;
        }
        let Some(worker) = workers::current() else { return };
        let lane = if is_bulk {
            tunnel.target.add_bulk_lane(opener)
        } else {
            tunnel.target.add_lane(worker, opener)
        };
        // Another connection may have been first.
        let Some(lane) = lane else { return };

        let _open = shared.metrics.upstream.lane_opened();
        let abort = shared.abort.child_token();
        tokio::select! {
            () = lane::serve(lane, driver.resumable(attached.connection.handle()).run(), control, &abort) => {}
            never = suspension::release_when_silent(&attached.connection, &tunnel.agent, shared) => match never {},
        }
    }
}
