//! Tunnels that their agent reports as lost or suspended.
//!
//! When an agent's address changes or a NAT entry expires, only the agent sees the connection end. The node would route
//! into the dead tunnel until a PING times out. The agent therefore names them in the next handshake, and the node
//! that receives it closes or suspends them, or notifies the nodes that hold them. A tunnel is named by its bundle name, a
//! secret of its two ends, so no agent can close another's.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use http_body_util::Full;
use piko_tunnel::handshake::{LOST_TUNNELS, SUSPENDED_TUNNELS, reported_tunnels};
use piko_wire::NodeId;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::lanes::BundleName;
use super::tunnels::Tunnels;
use crate::peer::query::query;
use crate::route::Links;

/// The peer requests, followed by `?` and the bundle name. Nodes of earlier releases respond with 404.
const LOST: &str = "/replaced";
const SUSPENDED: &str = "/suspended";
/// Concurrent peer requests. Beyond this a report is dropped, and PINGs find the dead tunnel.
const MAX_IN_FLIGHT: usize = 256;

/// Acts on the lost tunnels that agents report.
pub(super) struct Reporter {
    links: Arc<Links>,
    permits: Arc<Semaphore>,
}

impl Reporter {
    pub(super) fn new(links: Arc<Links>) -> Reporter {
        Reporter { links, permits: Arc::new(Semaphore::new(MAX_IN_FLIGHT)) }
    }

    /// Handles an authenticated handshake. It never waits: the other node may be why the tunnel was lost.
    pub(super) fn report(
        &self,
        handshake: &HeaderMap,
        local: &NodeId,
        tunnels: &Tunnels,
        stop: &CancellationToken,
    ) {
        let reported = |header, path| reported_tunnels(handshake, header).map(move |tunnel| (tunnel, path));
        for ((node, bundle), path) in
            reported(LOST_TUNNELS, LOST).chain(reported(SUSPENDED_TUNNELS, SUSPENDED))
        {
            let Some(name) = BundleName::parse(bundle) else { continue };
            if node == *local {
                apply(path, name, tunnels);
                continue;
            }
            let linked = self.links.by_id(&node).is_some();
            let Some(permit) = self.permits.clone().try_acquire_owned().ok().filter(|_| linked) else {
                continue;
            };
            let (links, path) = (self.links.clone(), format!("{path}?{bundle}"));
            // Detached: the permit bounds these tasks, and `query` has a timeout.
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                if let Err(error) = query(&links, &node, &Method::POST, &path).await {
                    debug!(node.id = %node, %error, "failed to report a replaced tunnel");
                }
                drop(permit);
            }));
        }
    }
}

/// Handles another node's report. Returns `None` for any other peer request.
pub(crate) fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    tunnels: &Tunnels,
) -> Option<Response<Full<Bytes>>> {
    if method != Method::POST || ![LOST, SUSPENDED].contains(&path) {
        return None;
    }
    apply(path, BundleName::parse(query?)?, tunnels);
    Some(Response::default())
}

fn apply(path: &str, name: BundleName, tunnels: &Tunnels) {
    if path == LOST {
        tunnels.bundles.close(name);
    } else if let Some(target) = tunnels.bundles.target(name) {
        // If it works after all, it is back within a round trip.
        target.line().probe(Duration::ZERO);
    }
}
