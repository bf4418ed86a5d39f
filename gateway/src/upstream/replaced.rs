//! Closing of tunnels that their agent reports as lost.
//!
//! When an agent's address changes or a NAT entry expires, only the agent sees the connection end. The node would route
//! into the dead tunnel until a PING times out. The agent therefore names its lost tunnels in the next handshake, and
//! the node that receives it closes them or notifies the nodes that hold them. A tunnel is named by its bundle name, a
//! secret of its two ends, so no agent can close another's.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use http_body_util::Full;
use piko_tunnel::handshake::lost_tunnels;
use piko_wire::NodeId;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::lanes::BundleName;
use super::tunnels::Tunnels;
use crate::peer::query::query;
use crate::route::Links;

/// The peer request, followed by `?` and the bundle name. Nodes of earlier releases respond with 404.
const PATH: &str = "/replaced";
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
        for (node, bundle) in lost_tunnels(handshake) {
            let Some(name) = BundleName::parse(bundle) else { continue };
            if node == *local {
                tunnels.bundles.close(name);
                continue;
            }
            let linked = self.links.by_id(&node).is_some();
            let Some(permit) = self.permits.clone().try_acquire_owned().ok().filter(|_| linked) else {
                continue;
            };
            let (links, path) = (self.links.clone(), format!("{PATH}?{bundle}"));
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
    if method != Method::POST || path != PATH {
        return None;
    }
    tunnels.bundles.close(BundleName::parse(query?)?);
    Some(Response::default())
}
