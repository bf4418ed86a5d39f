//! Scheduling of orders: when a name is due, and which node orders it.
//!
//! Rendezvous hashing ranks the live nodes for each name. The first orders at once. Each further node waits longer, and
//! so takes over from one that is alive but does not order, for example because its configuration differs.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use piko_wire::NodeId;
use prometheus::IntCounterVec;
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::authority::{Authority, OrderError};
use super::names::Names;
use super::record::{now, rfc3339};
use super::replicate::AcmeState;
use crate::config::AcmeChallenge;
use crate::events::{Event, Events};
use crate::replicated::anti_entropy::Replicator;

const TICK: Duration = Duration::from_secs(1);
/// How long a name may be due before the next node in its ranking orders it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(60);
/// Concurrent orders per node. Certificate authorities limit the request rate.
const MAX_ORDERS: usize = 4;

pub(super) struct Scheduler {
    pub(super) authority: Authority,
    pub(super) cluster: Arc<Replicator<AcmeState>>,
    pub(super) names: Names,
    /// The last result of [`Names::current`].
    pub(super) wanted: ArcSwap<BTreeSet<String>>,
    /// In order of preference. Never empty.
    pub(super) challenge_types: Vec<AcmeChallenge>,
    /// Until the node has joined, it cannot know what the cluster already has.
    pub(super) joined: AtomicBool,
    pub(super) events: Events,
    pub(super) results: IntCounterVec,
}

impl Scheduler {
    /// Runs until it is dropped, which aborts the orders in flight.
    pub(super) async fn run(self: Arc<Self>) {
        let mut orders = JoinSet::<()>::new();
        let mut due_since = HashMap::<String, Instant>::new();
        let local = self.cluster.peers.local_id();
        loop {
            if orders.is_empty() {
                sleep(TICK).await;
            } else {
                let _ = timeout(TICK, orders.join_next()).await;
            }
            let wanted = Arc::new(self.names.current());
            self.wanted.store(wanted.clone());
            let due: Vec<String> = wanted.iter().filter(|name| self.is_due(name)).cloned().collect();
            due_since.retain(|name, _| due.binary_search(name).is_ok());
            if due.is_empty() || orders.len() >= MAX_ORDERS || !self.joined.load(Relaxed) {
                continue;
            }
            let survey = self.cluster.survey().await;
            for name in due {
                if survey.taken.contains(&name) || !self.is_due(&name) {
                    due_since.remove(&name);
                    continue;
                }
                let waited = due_since.entry(name.clone()).or_insert_with(Instant::now).elapsed();
                if orders.len() < MAX_ORDERS && waited >= TAKEOVER_DELAY * rank(&name, &local, &survey.nodes)
                {
                    self.cluster.local.orders.in_flight.lock().insert(name.clone(), None);
                    orders.spawn(self.clone().order(name));
                }
            }
        }
    }

    fn is_due(&self, name: &str) -> bool {
        let (AcmeState { store, orders, .. }, config, now) =
            (&*self.cluster.local, &self.authority.config, now());
        let is_current = store.get(name).is_some_and(|record| {
            record.directory == config.directory && now < record.renew_at(config.renew_before.get())
        });
        !is_current
            && !orders.in_flight.lock().contains_key(name)
            && orders.failure(name, store.version(name)).is_none_or(|failure| failure.retry_at <= now)
    }

    async fn order(self: Arc<Self>, name: String) {
        let version = self.cluster.local.store.version(&name);
        match self.obtain(&name, version).await {
            Ok(expires_at) => {
                info!(%name, expires_at = %rfc3339(expires_at), "certificate issued");
                self.results.with_label_values(&["issued"]).inc();
                self.events.publish(Event::CertificateIssued { name: name.clone(), expires_at });
            }
            Err(OrderError { message, retry_after }) => {
                let failure = self.cluster.local.orders.fail(&name, version, &message, retry_after);
                let (error, retry_at) = (failure.error, failure.retry_at);
                warn!(%name, %error, retry_at = %rfc3339(retry_at), "cannot obtain a certificate");
                self.results.with_label_values(&["failed"]).inc();
                self.events.publish(Event::CertificateFailed { name: name.clone(), error, retry_at });
            }
        }
        self.cluster.local.orders.in_flight.lock().remove(&name);
        self.cluster.local.store.save().await;
        self.cluster.notify().await;
    }

    /// Orders a certificate and starts to serve it. Returns its expiry.
    async fn obtain(&self, name: &str, version: i64) -> Result<i64, OrderError> {
        let failed = |message: &str| OrderError { message: message.to_owned(), retry_after: Duration::ZERO };
        if !self.cluster.local.store.has_room(name) {
            return Err(failed("this node holds the maximum number of certificates"));
        }
        let attempts = self.cluster.local.orders.failure(name, version).map_or(0, |failure| failure.attempts);
        let challenge = if name.starts_with("*.") {
            AcmeChallenge::Dns01
        } else {
            self.challenge_types[attempts % self.challenge_types.len()]
        };
        let record = self.authority.order(name, challenge, &self.cluster).await?;
        let expires = record.version;
        let is_stored = self.cluster.local.store.insert(record).map_err(|error| failed(&error))?;
        // Without a backoff, the name would be ordered again at once.
        if !is_stored && self.cluster.local.store.version(name) == version {
            return Err(failed("the new certificate expires no later than the current one"));
        }
        if expires <= now() {
            self.cluster.local.orders.fail(
                name,
                expires,
                "the new certificate has expired; check the clock",
                Duration::from_secs(3600),
            );
        }
        Ok(expires)
    }
}

/// How many of the `others` rank before the `local` node for this name.
fn rank(name: &str, local: &NodeId, others: &[NodeId]) -> u32 {
    let score = |node: &NodeId| Sha256::digest(format!("{node} {name}")).to_vec();
    let own = score(local);
    others.iter().map(|node| u32::from(score(node) > own)).sum()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_its_own_rank() {
        let nodes: [NodeId; 3] = ["a", "b", "c"].map(|id| id.parse().unwrap());
        let ranks: BTreeSet<_> = nodes.iter().map(|node| rank("app.example.com", node, &nodes)).collect();
        assert_eq!(ranks, BTreeSet::from([0, 1, 2]));
    }
}
