//! Outbound links: one to every active node, redialed for as long as the node is active.
//!
//! A link is used once the remote process has confirmed its identity, and while it responds to pings. It then also
//! proves that the node is alive, and synchronizes the table if gossip packets are lost ([`super::sync`]).

use std::collections::{HashMap, hash_map};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use piko_tunnel::SessionError;
use piko_tunnel::liveness::state::Role;
use piko_units::Backoff;
use piko_wire::NodeId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::connect::{Connection, Connector};
use super::lanes::Lanes;
use super::{query, sync};
use crate::cluster::{self, POLL_INTERVAL, POLL_RETRY_DELAY, RemoteNode, Table};
use crate::route::target::{Kind, Target, Targets};
use crate::route::{Entry, Links, distance};
use crate::runtime::workers::Workers;

/// The initial reconnect delay. It is short so that a restarted node is reached quickly.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// The maximum reconnect delay.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// How long a link that is no longer used outlives its last request, to deliver what is still queued.
const LINGER: Duration = Duration::from_secs(1);

/// How often a link is pinged. With one link per node this is cheap, and it detects a failure before a request does.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a ping may take before the link becomes suspect. It exceeds any terrestrial round trip.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// This many syncs, each after two seconds without gossip, indicate more than occasional packet loss.
const WARN_AFTER_SYNCS: u32 = 4;
/// The sync count resets after this many polls, one per second, that needed no sync.
const RESET_AFTER_IDLE_POLLS: u32 = 5;

/// The keeper of the outbound links to other nodes.
pub(crate) struct Dialer {
    pub(crate) links: Arc<Links>,
    pub(crate) table: Arc<Table>,
    pub(crate) targets: Arc<Targets>,
    pub(crate) connector: Arc<Connector>,
    pub(crate) workers: Arc<Workers>,
}

impl Dialer {
    /// Keeps a link to each node that is active in the table, until stopped.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut changes = self.table.subscribe_changes();
        let mut dialing: HashMap<cluster::Link, CancellationToken> = HashMap::new();
        let mut tasks = JoinSet::new();
        let lanes = Arc::new(Lanes::new(self.connector.clone(), self.workers.clone()));
        loop {
            let nodes: HashMap<_, _> =
                self.table.active_remotes().into_iter().map(|node| (node.as_link(), node)).collect();
            for (_, cancel) in dialing.extract_if(|peer, _| !nodes.contains_key(peer)) {
                cancel.cancel();
            }
            for (peer, node) in nodes {
                let hash_map::Entry::Vacant(entry) = dialing.entry(peer) else { continue };
                let cancel = stop.child_token();
                let worker = self.workers.next();
                let polling = poll_updates(node.clone(), self.links.clone());
                tasks.spawn_on(cancel.clone().run_until_cancelled_owned(polling).map(drop), worker);
                tasks.spawn_on(self.clone().keep_linked(node, lanes.clone(), cancel.clone()), worker);
                entry.insert(cancel);
            }

            tokio::select! {
                changed = changes.changed() => if changed.is_err() { break },
                // Reap finished tasks so that they do not accumulate.
                Some(_) = tasks.join_next() => {}
                () = stop.cancelled() => break,
            }
        }

        tasks.shutdown().await;
        lanes.close().await;
    }

    /// Keeps a link to one node, redialing until canceled.
    async fn keep_linked(
        self: Arc<Self>,
        node: Arc<RemoteNode>,
        lanes: Arc<Lanes>,
        cancel: CancellationToken,
    ) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut warned = false;
        // All connections to the node share these counters, because a decrease would look like a counter reset.
        let byte_counters = Arc::default();

        // An open link is never dropped here: `serve` sees the cancellation itself, and keeps its streams.
        while let Some(dialed) =
            cancel.run_until_cancelled(self.connector.connect(&node, &byte_counters)).await
        {
            match dialed {
                Ok(connection) => {
                    backoff.reset();
                    let ended = self.serve(&node, connection, &lanes, &cancel).await;
                    // A clean close needs no warning: a peer that shuts down closes this port before gossip
                    // announces it.
                    warned = matches!(ended, SessionError::Closed);
                    match ended {
                        SessionError::Closed => info!(node.id = %node.id, "peer closed its link"),
                        ended => warn!(node.id = %node.id, reason = %ended, "peer link lost"),
                    }
                }
                // Warn once per node: it appears active, so its requests would otherwise fail without explanation.
                Err(e) if !warned => {
                    warned = true;
                    warn!(node.id = %node.id, peer.addr = %node.peer_addr, error = %e, "failed to link to peer; retrying");
                }
                Err(e) => {
                    debug!(node.id = %node.id, peer.addr = %node.peer_addr, error = %e, "failed to link to peer");
                }
            }
            cancel.run_until_cancelled(sleep(backoff.pause())).await;
        }
    }

    /// Registers the link with the router until the connection ends or is suspended, or the node is `gone`.
    async fn serve(
        &self,
        node: &Arc<RemoteNode>,
        connection: Connection,
        lanes: &Arc<Lanes>,
        gone: &CancellationToken,
    ) -> SessionError {
        let Connection { opener, mut driver, control } = connection;
        info!(node.id = %node.id, peer.addr = %node.peer_addr, "linked to peer");
        let target = self.targets.add(Kind::Node { id: node.id.clone() }, opener);
        let entry = self.links.register(node.clone(), target.clone());

        let (mut sender, mut receiver) = control.split();
        // The control stream carries no messages. Its end means that the other node is shutting down.
        let leaving = async {
            while let Ok(Some(_)) = receiver.recv().await {}
            target.line().advance(Role::Retired);
            sender.finish();
            std::future::pending().await
        };
        let reason = tokio::select! {
            ended = &mut driver => return ended,
            () = target.line().until_suspended() => SessionError::Dead(self.connector.settings.ping_timeout),
            () = gone.cancelled() => SessionError::Closed,
            ended = leaving => ended,
            never = watch_liveness(&node.id, &target, &entry) => match never {},
            never = lanes.keep(node, &target) => match never {},
            never = target.relieve() => match never {},
            never = distance::measure(&target) => match never {},
        };

        // Open streams go on if a partition heals. Also, the announcement that a node has left may overtake its last
        // responses.
        let target = target.clone();
        lanes.finish(async move {
            let _control = (sender, receiver);
            let drained = async {
                target.idle().await;
                sleep(LINGER).await;
            };
            tokio::select! {
                _ = driver => {}
                () = drained => {}
            }
        });
        reason
    }
}

/// Pings the other node periodically, and marks the link as suspect while a response is overdue.
async fn watch_liveness(node: &NodeId, target: &Target, entry: &Entry<'_>) -> Infallible {
    loop {
        sleep(PING_INTERVAL).await;
        let mut pong = std::pin::pin!(query::ping(target));
        if timeout(SUSPECT_AFTER, &mut pong).await.is_err() {
            warn!(node.id = %node, "peer link is not responding; routing around it");
            entry.set_good(false);
            // This needs no timeout: if the link is dead, its h2 PINGs suspend it, which cancels this future.
            pong.await;
            info!(node.id = %node, "peer link recovered");
            entry.set_good(true);
        }
    }
}

/// Fetches table updates that gossip failed to deliver, over the link or a detour.
async fn poll_updates(node: Arc<RemoteNode>, links: Arc<Links>) -> Infallible {
    let table = links.table();
    let peer = node.as_link();
    let mut idle_polls = 0;
    let mut syncs = 0;
    let mut pause = POLL_INTERVAL;
    loop {
        sleep(pause).await;
        pause = POLL_INTERVAL;
        let Some(have) = table.needs_sync(peer) else {
            idle_polls += 1;
            if idle_polls > RESET_AFTER_IDLE_POLLS {
                syncs = 0;
            }
            continue;
        };

        let fetched = tokio::select! {
            fetched = sync::try_updates(&links, &node, have) => fetched,
            // A query on a link that has just broken would wait for its timeout.
            () = link_lost(&links, &node) => Err(query::QueryError::NoLink),
        };
        let updates = match fetched {
            Ok(updates) => updates,
            Err(error) => {
                debug!(node.id = %node.id, %error, "failed to fetch table updates from peer");
                pause = POLL_RETRY_DELAY;
                continue;
            }
        };

        idle_polls = 0;
        syncs += 1;
        if syncs == WARN_AFTER_SYNCS {
            warn!(
                node.id = %node.id, gossip.addr = %peer.0,
                "UDP gossip from this node is not arriving; syncing over the peer link"
            );
        }
        if let Err(ignored) = table.apply_updates(peer, updates) {
            debug!(node.id = %node.id, reason = ignored.as_str(), "ignored some table updates from peer");
        }
    }
}

/// Waits until the link to a node has failed and another path exists.
async fn link_lost(links: &Links, node: &RemoteNode) {
    let Some(link) = links.target(node) else { return std::future::pending().await };
    let was_good = links.good(node).is_some();
    let has_other_path = |_: &u64| match links.good(node) {
        Some(current) => current.id() != link.id(),
        None => was_good && !links.table().linked_to(node).is_empty(),
    };
    // The wait cannot fail, because `links` holds the sender.
    let _ = links.subscribe().wait_for(has_other_path).await;
}
