//! Tunnels that their agent reports as lost or suspended.
//!
//! When an agent's address changes or a NAT entry expires, only the agent sees the connection end. The node would route
//! into the dead tunnel until a PING times out. The agent therefore names such tunnels in its next handshake, and the
//! node that receives it closes or suspends them, or notifies the nodes that hold them. A tunnel is named by its bundle
//! name, a secret of its two ends, so no agent can close another's.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use http_body_util::Full;
use piko_tunnel::handshake::{LOST_TUNNELS, SUSPENDED_TUNNELS, reported_tunnels};
use piko_tunnel::liveness::lifecycle::Event;
use piko_tunnel::liveness::state::CloseReason;
use piko_wire::NodeId;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::table::Tunnels;
use crate::peer::query::query;
use crate::route::Links;
use crate::route::target::agent_key;
use crate::upstream::agent::{Agent, BundleName};

/// The path of the peer request for a lost tunnel, followed by `?BUNDLE`. Nodes of earlier releases respond with 404.
const LOST: &str = "/replaced";
/// The path of the peer request for a suspended tunnel, followed by `?BUNDLE`.
const SUSPENDED: &str = "/suspended";
/// The path of the peer request that causes [`Event::InstanceStarted`], followed by `?INSTANCE&AGENT`.
const STARTED: &str = "/started";
/// The maximum number of concurrent peer requests. Beyond it a report is dropped, and PINGs find the dead tunnel.
const MAX_IN_FLIGHT: usize = 256;

/// Acts on the lost tunnels that agents report.
pub(crate) struct Reporter {
    links: Arc<Links>,
    permits: Arc<Semaphore>,
}

impl Reporter {
    pub(crate) fn new(links: Arc<Links>) -> Reporter {
        Reporter { links, permits: Arc::new(Semaphore::new(MAX_IN_FLIGHT)) }
    }

    /// Acts on the tunnels that an authenticated handshake names. It never waits for another node, which may be why the
    /// tunnel was lost.
    pub(crate) fn report(
        &self,
        handshake: &HeaderMap,
        local: &NodeId,
        tunnels: &Tunnels,
        stop: &CancellationToken,
    ) {
        for (header, path) in [(LOST_TUNNELS, LOST), (SUSPENDED_TUNNELS, SUSPENDED)] {
            for (node, bundle) in reported_tunnels(handshake, header) {
                let Some(name) = BundleName::parse(bundle) else { continue };
                if node == *local {
                    apply(path, name, tunnels);
                } else {
                    self.notify(node, format!("{path}?{bundle}"), stop);
                }
            }
        }
    }

    /// Reports an agent's start to every node, since the agent cannot know where its previous process had tunnels.
    pub(crate) fn report_start(&self, agent: &Agent, tunnels: &Tunnels, stop: &CancellationToken) {
        let Some(instance) = agent.instance else { return };
        let key = agent_key(&agent.id);
        tunnels.instance_started(instance, key);
        for node in self.links.nodes() {
            self.notify(node, format!("{STARTED}?{}&{key}", hex::encode(instance)), stop);
        }
    }

    fn notify(&self, node: NodeId, path: String, stop: &CancellationToken) {
        if self.links.by_id(&node).is_none() {
            return;
        }
        let Ok(permit) = self.permits.clone().try_acquire_owned() else { return };
        let links = self.links.clone();
        // The task can be detached, because the permit bounds their number and `query` has a timeout.
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            if let Err(error) = query(&links, &node, &Method::POST, &path).await {
                debug!(node.id = %node, %error, "failed to report a replaced tunnel");
            }
            drop(permit);
        }));
    }
}

/// Handles another node's report. Returns `None` for any other peer request.
pub(crate) fn handle_peer_request(
    method: &Method,
    path: &str,
    query: Option<&str>,
    tunnels: &Tunnels,
) -> Option<Response<Full<Bytes>>> {
    if method != Method::POST {
        return None;
    }
    match path {
        LOST | SUSPENDED => apply(path, BundleName::parse(query?)?, tunnels),
        STARTED => {
            let (instance, agent) = query?.split_once('&')?;
            tunnels.instance_started(hex::FromHex::from_hex(instance).ok()?, agent.parse().ok()?);
        }
        _ => return None,
    }
    Some(Response::default())
}

/// Closes or suspends a local tunnel, depending on whether `path` is [`LOST`] or [`SUSPENDED`].
fn apply(path: &str, name: BundleName, tunnels: &Tunnels) {
    let Some(tunnel) = tunnels.get(name) else { return };
    if path == LOST {
        info!(agent.id = tunnel.agent.id, "closing a tunnel that its agent has replaced");
        tunnel.line().close(CloseReason::Replaced);
    } else {
        tunnel.line().send(Event::ReportedSuspended);
    }
}
