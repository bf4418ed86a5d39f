//! Cluster-wide `endpoint.online` and `endpoint.offline` events.
//!
//! Every node sees each transition in its table, and the oldest active node, the leader, publishes it. A node that
//! joins is thus never the leader. The others retain a transition until the leader has shown that it outlived it, since
//! a crash takes seconds to detect. If the leader is lost first, its successor publishes what it retained.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use piko_cluster::Transition;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::debounce::{Debounce, OFFLINE_DELAY};
use super::log::LOCAL_PATH;
use super::publisher::Events;
use crate::cluster::{RemoteNode, Table};
use crate::peer::query;
use crate::route::Links;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How much later than this node the leader may see a transition.
const LEADER_LAG: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds on retained transitions, for a leader that stays active but cannot be queried.
const MAX_RETAINED: usize = 100_000;
const MAX_RETENTION: Duration = Duration::from_secs(120);

/// Turns the transitions of the cluster table into events.
pub(crate) struct EndpointWatcher {
    table: Arc<Table>,
    links: Arc<Links>,
    events: Events,
    debounce: Debounce,
    /// Transitions that the leader may not have published, oldest first.
    retained: VecDeque<(Instant, Transition)>,
    /// Nodes of an earlier version, which publish no events.
    unsupported: Vec<Arc<RemoteNode>>,
}

impl EndpointWatcher {
    /// Create it before the node accepts agents: the table records transitions only from here on.
    pub(crate) fn new(table: Arc<Table>, links: Arc<Links>, events: Events) -> EndpointWatcher {
        table.take_transitions();
        let debounce = Debounce::default();
        let retained = VecDeque::new();
        EndpointWatcher { table, links, events, debounce, retained, unsupported: Vec::new() }
    }

    /// Runs until `stop`, then flushes the webhooks.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut was_leader = false;
        while stop.run_until_cancelled(sleep(POLL_INTERVAL)).await.is_some() {
            let leader = self.remote_leader();
            // When an older node returns, its endpoints are back for this node, but it never saw them as offline itself.
            self.process(leader.is_none() || was_leader, Duration::ZERO).await;
            was_leader = leader.is_none();
            if let Some(leader) = leader {
                stop.run_until_cancelled(self.probe(leader)).await;
            }
        }
        // No node remains to report the endpoints of the last one.
        if self.table.active_remotes().is_empty() {
            self.process(true, OFFLINE_DELAY).await;
        }
        self.events.close().await;
    }

    /// The leader, or `None` if it is this node.
    fn remote_leader(&mut self) -> Option<Arc<RemoteNode>> {
        let local = self.table.identity();
        let remotes = self.table.active_remotes();
        self.unsupported.retain(|node| remotes.contains(node));
        let candidates = remotes.into_iter().filter(|node| !self.unsupported.contains(node));
        let oldest = candidates.min_by_key(|node| (node.epoch, node.id.clone()))?;
        ((oldest.epoch, &oldest.id) < (local.epoch, &local.id)).then_some(oldest)
    }

    /// Handles new transitions, and the outages that are due within `lookahead`.
    async fn process(&mut self, is_leader: bool, lookahead: Duration) {
        let now = Instant::now();
        while self.retained.front().is_some_and(|(at, _)| now.duration_since(*at) > MAX_RETENTION) {
            self.retained.pop_front();
        }
        if is_leader {
            for (_, transition) in std::mem::take(&mut self.retained) {
                self.events.publish_transition(&transition);
                consume_budget().await;
            }
        }
        // A lost node may take a million endpoints with it, and probes are served on this runtime.
        for transition in self.table.take_transitions() {
            if let Some(transition) = self.debounce.push(transition, now) {
                self.report(transition, is_leader);
            }
            consume_budget().await;
        }
        while let Some(transition) = self.debounce.pop(now + lookahead) {
            self.report(transition, is_leader);
            consume_budget().await;
        }
    }

    fn report(&mut self, transition: Transition, is_leader: bool) {
        if is_leader {
            return self.events.publish_transition(&transition);
        }
        if self.retained.len() == MAX_RETAINED {
            self.retained.pop_front();
        }
        self.retained.push_back((Instant::now(), transition));
    }

    /// Releases the transitions that the leader has had time to publish, if it responds.
    async fn probe(&mut self, leader: Arc<RemoteNode>) {
        let now = Instant::now();
        let due = self.retained.partition_point(|(at, _)| now.duration_since(*at) >= LEADER_LAG);
        if due == 0 {
            return;
        }
        let path = format!("{LOCAL_PATH}?limit=0");
        let pending = query::query(&self.links, &leader.id, &Method::GET, &path);
        let Ok(Ok(response)) = timeout(PROBE_TIMEOUT, pending).await else { return };
        if response.status.is_success() {
            self.retained.drain(..due);
            self.retained.shrink_to(2 * self.retained.len());
        } else if response.status == StatusCode::NOT_FOUND {
            self.unsupported.push(leader);
        }
    }
}
