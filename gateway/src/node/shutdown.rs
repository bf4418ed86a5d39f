//! Graceful shutdown sequence.
//!
//! 1. Report not ready: `/ready` returns 503, and responses ask clients to close their connections.
//! 2. Wait `shutdown_delay` for load balancers to notice. If no other node is ready, go on serving while
//!    waiting for the streams, and close idle ones early in step 4: see [`piko_tunnel::shutdown`].
//! 3. Drain agents: each connects to another node before it disconnects. Wait at most `AGENT_MOVE_TIMEOUT`,
//!    because an agent with a long-lived stream stays until that ends. An agent that finds no other node stays too.
//! 4. Stop accepting connections and requests: listeners close, HTTP/1 responses carry `Connection: close`, and
//!    HTTP/2 clients and peers get GOAWAY. In-flight requests have until the end of `grace_period`. Half a second
//!    before that, WebSockets get close frame 1001, including those that carry TCP. Whatever remains gets
//!    503 or a reset. The peer port stays open while a Go agent cannot move.
//! 5. Flush and unload the plugins, close the remaining tunnels, hand undelivered webhook events to another node, and
//!    leave the cluster.
//! 6. Stop the background tasks, which save the events that remain. This happens even if step 5 runs out of time.
//! 7. Stop the admin port, last so that the shutdown can be observed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tracing::{error, info, warn};

use crate::admin::Admin;
use crate::cluster::Cluster;
use crate::events::Handover;
use crate::ingress::{IDLE_GRACE, Proxy};
use crate::peer::readiness::{self, Readiness};
use crate::peer::{PeerPort, goodbye};
use crate::plugins::Plugins;
use crate::runtime::phase::Lifecycle;
use crate::runtime::tasks::Tasks;
use crate::upstream::UpstreamPort;

/// Timeout for announcing the departure to other nodes.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long agents have to connect elsewhere before this node stops accepting requests. It is short because agents dial
/// immediately, and requests accepted later have less of the grace period left.
const AGENT_MOVE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a node with open streams checks whether another node still serves.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long plugins have to finish the work that requests left behind.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Extra time after the delay and grace period to leave the cluster, finish admin responses and abort tasks.
const AFTER_GRACE: Duration = Duration::from_secs(8);

/// The end of [`AFTER_GRACE`] that is reserved for the background tasks, which flush the webhooks for 2 s and then save
/// the undelivered events. The timeouts of the earlier steps could otherwise use it all.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The running components of a node.
pub(crate) struct Parts {
    pub(crate) traffic: TrafficParts,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) admin: Admin,
    pub(crate) background: Tasks,
}

/// The components that carry requests.
pub(crate) struct TrafficParts {
    pub(crate) proxy: Proxy,
    pub(crate) upstream: UpstreamPort,
    pub(crate) peer: PeerPort,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) plugins: Arc<Plugins>,
    pub(crate) handover: Handover,
}

/// Runs the sequence under an overall deadline, since a task on a stalled worker cannot be aborted and must not keep the
/// process alive. `delay` is `shutdown_delay` and `grace` is `grace_period`.
pub(crate) async fn within(parts: Parts, delay: Duration, grace: Duration) {
    let Parts { traffic, cluster, admin, background } = parts;
    let total = delay + grace + AFTER_GRACE;
    let deadline = Instant::now() + total;

    if timeout_at(deadline - SAVE_TIMEOUT, leave(traffic, &cluster, delay, grace)).await.is_err() {
        warn!("shutting down: no time is left to leave the cluster in order");
    }

    let stop_rest = async {
        background.stop().await;
        admin.stop().await;
    };
    match timeout_at(deadline, stop_rest).await {
        Ok(()) => info!("shut down"),
        Err(_) => error!(within = ?total, "shutdown timed out: abandoning remaining tasks"),
    }
}

/// Stops the traffic, and then leaves the cluster.
async fn leave(traffic: TrafficParts, cluster: &Cluster, delay: Duration, grace: Duration) {
    let links = traffic.handover.links.clone();
    stop_traffic(traffic, delay, grace).await;

    info!("shutting down: leaving the cluster");
    tokio::join!(cluster.leave(LEAVE_TIMEOUT), goodbye::send(&links));
    cluster.shutdown().await;
}

/// Runs the sequence up to the point at which the node can leave the cluster.
pub(super) async fn stop_traffic(parts: TrafficParts, delay: Duration, grace: Duration) {
    let TrafficParts { proxy, upstream, peer, lifecycle, plugins, handover } = parts;
    info!("shutting down: no longer ready");
    lifecycle.leave();
    sleep(delay).await;

    let deadline = Instant::now() + grace;
    let remaining = || deadline.saturating_duration_since(Instant::now());
    // A node that has just started alone holds its first clients, who need the agents that are still connecting.
    let _ = timeout_at(deadline, proxy.wait_for_held_clients()).await;
    let links = handover.links.clone();
    let is_alone = || async { readiness::of_others(&links).await == Readiness::NoneReady };
    let is_last = tokio::time::timeout(grace / 4, is_alone()).await == Ok(true);
    if is_last {
        info!("shutting down: no other node; serving until open streams finish");
        proxy.wait_while_serving(remaining()).await;
    }

    info!("shutting down: draining agents");
    upstream.drain(remaining());
    // The last node's agents have nowhere to move. That node waits only for the drain notice to reach them, and for
    // clients to close their connections.
    let move_timeout = if is_last { IDLE_GRACE } else { AGENT_MOVE_TIMEOUT };
    let moved = timeout_at(deadline.min(Instant::now() + move_timeout), upstream.drained()).await.is_ok();
    if is_last && !moved {
        proxy.close_kept_alive();
    }

    info!(agents.left = moved, "shutting down: finishing requests");
    let stop_peer = async {
        let _ = timeout_at(deadline, upstream.stopped_serving()).await;
        peer.stop(remaining()).await;
    };
    // The other nodes may begin to shut down after this one, so it keeps checking whether it is the last.
    let stop_proxy = proxy.stop_when_idle(remaining(), async {
        while !is_alone().await {
            sleep(READINESS_INTERVAL).await;
        }
    });
    let (aborted, ()) = tokio::join!(stop_proxy, stop_peer);
    if aborted > 0 {
        warn!(connections = aborted, "requests did not finish within the grace period");
    }

    stop_plugins(&plugins).await;
    // The upstream port stops after the others, because in-flight requests need its tunnels.
    upstream.stop().await;
    handover.run().await;
}

/// Lets the plugins finish the work that requests left behind, and unloads them.
async fn stop_plugins(plugins: &Arc<Plugins>) {
    if tokio::time::timeout(PLUGIN_TIMEOUT, plugins.flush()).await.is_err() {
        warn!("plugins did not finish their on-complete calls and detached requests");
    }
    plugins.unload().await;
    // The `on-unload` hooks may have started more detached requests.
    let _ = tokio::time::timeout(PLUGIN_TIMEOUT, plugins.flush()).await;
}
