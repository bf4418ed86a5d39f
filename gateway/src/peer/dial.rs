//! A link to every active node: dialled when the node appears, redialled as long as it is there.
//!
//! A link counts once its far end has said that it is the process that was dialled, and while it answers. Then it is a
//! sign of life, and brings the tables where packets do not ([`super::sync`]).

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::SessionError;
use piko_tunnel::backoff::Backoff;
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
use crate::route::{Entry, Links};
use crate::workers::Workers;

/// First pause between tries: a node that is back should be reached quickly.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// Longest pause between tries.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// How long the link to a node that is gone is still read: what it sent is here already, and takes a moment.
const LINGER: Duration = Duration::from_secs(1);

/// How often the other end of a link is asked whether it lives. There is one link a node, so that is little; and a cut
/// is found out before anybody asks for something there.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long its answer may take before the link is doubted: more than any round trip on Earth.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// A node that is asked for news as often, each time after two seconds of silence, has lost more than some packets.
const WARN_AFTER_SYNCS: u32 = 4;
/// And if it is not asked for so many seconds, some were lost.
const RESET_AFTER_IDLE_POLLS: u32 = 5;

/// Dials the other nodes, once it runs.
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
            dialing.retain(|peer, cancel| {
                let keep = nodes.contains_key(peer);
                if !keep {
                    cancel.cancel();
                }
                keep
            });
            for (peer, node) in nodes {
                dialing.entry(peer).or_insert_with(|| {
                    let cancel = stop.child_token();
                    tasks.spawn_on(
                        self.clone().keep_linked(node, lanes.clone(), cancel.clone()),
                        self.workers.next(),
                    );
                    cancel
                });
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { break },
                // Ended links are taken out, so that they do not pile up.
                Some(_) = tasks.join_next() => {}
                () = stop.cancelled() => break,
            }
        }
        tasks.shutdown().await;
        lanes.close().await;
    }

    /// One node's link, redialled until unwanted.
    async fn keep_linked(
        self: Arc<Self>,
        node: Arc<RemoteNode>,
        lanes: Arc<Lanes>,
        cancel: CancellationToken,
    ) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        let mut warned = false;
        // Of all its connections: a counter that fell whenever one ends would be taken for one that began anew.
        let byte_counters = Arc::default();
        loop {
            let attempt = async {
                match self.connector.connect(&node, &byte_counters).await {
                    Ok(connection) => {
                        backoff.reset();
                        let ended = self.serve(&node, connection, &lanes).await;
                        // A clean close means that the peer is leaving: it closes this port before gossip spreads the news,
                        // so there is nothing to warn of.
                        warned = matches!(ended, SessionError::Closed);
                        match ended {
                            SessionError::Closed => info!(node.id = %node.id, "peer closed its link"),
                            ended => warn!(node.id = %node.id, reason = %ended, "peer link broke"),
                        }
                    }
                    // Said once for a node: it looks active, and requests for it would fail without a word.
                    Err(e) if !warned => {
                        warned = true;
                        warn!(node.id = %node.id, peer.addr = %node.peer_addr, error = %e, "failed to link to peer; trying on");
                    }
                    Err(e) => {
                        debug!(node.id = %node.id, peer.addr = %node.peer_addr, error = %e, "failed to link to peer");
                    }
                }
                sleep(backoff.pause()).await;
            };
            let mut attempt = pin!(attempt);
            tokio::select! {
                () = &mut attempt => {}
                () = cancel.cancelled() => {
                    // The news that a node has left may overtake the end of its last answers.
                    let _ = timeout(LINGER, attempt).await;
                    return;
                }
            }
        }
    }

    /// Offers the link to the router for as long as it lives.
    async fn serve(
        &self,
        node: &Arc<RemoteNode>,
        connection: Connection,
        lanes: &Arc<Lanes>,
    ) -> SessionError {
        let Connection { opener, driver, control } = connection;
        info!(node.id = %node.id, peer.addr = %node.peer_addr, "linked to peer");
        let target = self.targets.add(Kind::Node { id: node.id.clone() }, opener);
        let entry = self.links.register(node.clone(), target.clone());
        let (mut sender, mut receiver) = control.split();
        // Nothing is said on it yet, but its end: the other node is leaving.
        let leaving = async {
            while let Ok(Some(_)) = receiver.recv().await {}
            target.set_leaving();
            sender.finish();
            std::future::pending().await
        };
        let parent_closed = CancellationToken::new();
        let _close_guard = parent_closed.clone().drop_guard();
        tokio::select! {
            ended = driver => ended,
            ended = leaving => ended,
            never = watch_liveness(&node.id, &target, &entry) => match never {},
            never = poll_updates(node, &target, &self.table) => match never {},
            never = lanes.keep(node, &target, &parent_closed) => match never {},
        }
    }
}

/// Asks the other end again and again whether it lives, and doubts the link while it owes an answer.
async fn watch_liveness(node: &NodeId, target: &Target, entry: &Entry<'_>) -> Infallible {
    loop {
        sleep(PING_INTERVAL).await;
        let mut pong = std::pin::pin!(query::ping(target));
        if timeout(SUSPECT_AFTER, &mut pong).await.is_err() {
            warn!(node.id = %node, "peer link does not answer: going round it");
            entry.set_good(false);
            // Without a limit: if the link is dead, its own PINGs find out and end this with it.
            pong.await;
            info!(node.id = %node, "peer link answers again");
            entry.set_good(true);
        }
    }
}

/// Asks the other end for what it has said in packets that did not come. Not where it is asked whether it lives: a whole
/// table takes its time.
async fn poll_updates(node: &RemoteNode, target: &Target, table: &Table) -> Infallible {
    let (peer, mut idle_polls, mut syncs) = (node.as_link(), 0, 0);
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
        let updates = match sync::fetch_updates(target, peer, have).await {
            Ok(updates) => updates,
            Err(error) => {
                debug!(node.id = %node.id, %error, "failed to ask a peer for news");
                pause = POLL_RETRY_DELAY;
                continue;
            }
        };
        (idle_polls, syncs) = (0, syncs + 1);
        if syncs == WARN_AFTER_SYNCS {
            warn!(
                node.id = %node.id, gossip.addr = %peer.0,
                "UDP packets of gossip do not come through from this node: asking it over the peer link"
            );
        }
        if let Err(ignored) = table.apply_updates(peer, updates) {
            debug!(node.id = %node.id, reason = ignored.as_str(), "not all of a peer's news was taken");
        }
    }
}
