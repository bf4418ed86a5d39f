//! Scheduling of orders: when a name is due, and which node orders it.
//!
//! Rendezvous hashing ranks the live nodes for each name. The first orders at once. Each further node waits longer, and
//! so takes over from one that is alive but does not order, for example because its configuration differs.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use piko_wire::NodeId;
use prometheus::IntCounterVec;
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::authority::Authority;
use super::backoff::OrderError;
use super::backoff::{OrderFailure, PausedDomains};
use super::names::{Names, Selection};
use super::order::Attempt;
use super::record::{now, rfc3339};
use super::renewal::RenewalInfo;
use super::replicate::AcmeState;
use super::transport::Transient;
use crate::config::AcmeChallenge;
use crate::events::{Event, Events};
use crate::peer::rendezvous::weight;
use crate::replicated::anti_entropy::Replicator;

const TICK: Duration = Duration::from_secs(1);
/// How long a name may be due before the next node in its ranking orders it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(60);
/// Concurrent orders per node. Certificate authorities limit the request rate.
const MAX_ORDERS: usize = 4;
/// How long stopped orders have to remove their DNS records.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Seconds between reloads that skip the backoff although no setting changed. Let's Encrypt allows five failures an hour.
const RELOAD_RETRY_INTERVAL: i64 = 720;

pub(super) struct Scheduler {
    pub(super) authority: ArcSwap<Authority>,
    pub(super) names: ArcSwap<Names>,
    /// The last result of [`Names::current`].
    pub(super) selection: ArcSwap<Selection>,
    /// The names that wait for `proxy.acme.max_orders`.
    pub(super) over_budget: ArcSwap<HashSet<String>>,
    pub(super) cluster: Arc<Replicator<AcmeState>>,
    pub(super) renewal_info: RenewalInfo,
    /// Until the node has joined, it cannot know what the cluster already has.
    pub(super) joined: Arc<AtomicBool>,
    /// When a reload last skipped a backoff.
    pub(super) retried_at: AtomicI64,
    pub(super) events: Events,
    pub(super) results: IntCounterVec,
    pub(super) stop: CancellationToken,
}

/// The reason that the scheduler applies its settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// ACME starts, with the node or because a reload has enabled it.
    Start,
    /// The configuration was reloaded while ACME was running.
    Reload,
}

impl Scheduler {
    /// Runs until it is stopped.
    pub(super) async fn run(self: Arc<Self>) {
        let mut orders = JoinSet::new();
        self.stop.run_until_cancelled(async { tokio::join!(self.schedule(&mut orders), self.poll()) }).await;
        let _ = timeout(CLEANUP_TIMEOUT, orders.join_all()).await;
        self.cluster.local.orders.save().await;
    }

    /// Applies the current settings. Failed orders are retried if the settings differ from those that they failed with,
    /// or after a reload, since their cause may have been fixed.
    pub(super) fn apply_settings(&self, trigger: Trigger) {
        let authority = self.authority.load();
        let now = now();
        let config = &authority.config;
        let AcmeState { store, orders, .. } = &*self.cluster.local;
        store.set_directory(&config.directory);
        self.select_names();
        let settings = (config.directory.clone(), hex::encode(Sha256::digest(authority.fingerprint())));
        orders.update(|saved| {
            let is_waiting = saved.failures.values().any(|failure| failure.retry_at > now);
            let retries = trigger == Trigger::Reload
                && is_waiting
                && now >= self.retried_at.load(Relaxed) + RELOAD_RETRY_INTERVAL;
            if saved.settings == settings && !retries {
                return false;
            }
            self.retried_at.store(if is_waiting { now } else { 0 }, Relaxed);
            for failure in saved.failures.values_mut() {
                if saved.settings.0 != settings.0 {
                    failure.retry_after = 0;
                }
                failure.skip_backoff(now);
            }
            saved.settings = settings;
            true
        });
    }

    /// Has this node renew a certificate as soon as the authority allows. Returns `false` for a name that needs none.
    pub(super) async fn renew(&self, name: &str) -> bool {
        let orders = &self.cluster.local.orders;
        if !self.selection.load().wanted.contains(name) {
            return false;
        }
        let revision = self.revision(name);
        orders.update(|saved| {
            saved.requested.insert(name.to_owned(), revision);
            if let Some(failure) = saved.failures.get_mut(name) {
                failure.skip_backoff(now());
            }
            true
        });
        orders.save().await;
        true
    }

    /// When the name is ordered next, in Unix seconds. A time in the past means as soon as the pace allows.
    pub(super) fn due_at(&self, name: &str, paused: &PausedDomains) -> i64 {
        let AcmeState { store, orders, .. } = &*self.cluster.local;
        let authority = self.authority.load();
        let due = match store.get(name).filter(|record| record.directory == authority.config.directory) {
            None => paused.until(name).unwrap_or_default(),
            Some(_) if self.is_requested(name) => 0,
            Some(record) => self.renewal_info.renew_at(&record, authority.config.renew_before.get()),
        };
        orders.failure(name, store.version(name)).map_or(due, |failure| due.max(failure.retry_at))
    }

    pub(super) fn paused_domains(&self) -> PausedDomains {
        self.cluster.local.orders.read(|saved| PausedDomains::new(&saved.failures, now()))
    }

    fn is_requested(&self, name: &str) -> bool {
        let requested = self.cluster.local.orders.read(|saved| saved.requested.get(name).copied());
        requested.is_some_and(|requested| requested == self.revision(name))
    }

    /// The default stands for no certificate.
    fn revision(&self, name: &str) -> (i64, i64) {
        self.cluster.local.store.get(name).map(|record| record.revision()).unwrap_or_default()
    }

    /// Why a name that is due is not being ordered here.
    pub(super) fn waiting(&self, name: &str, paused: &PausedDomains) -> Option<&'static str> {
        self.is_due(name, paused).then(|| match self.over_budget.load().contains(name) {
            true => "proxy.acme.max_orders, or its tenant's share of that, is used up for now",
            false => "other names are ahead of it, or another node orders it",
        })
    }

    fn is_due(&self, name: &str, paused: &PausedDomains) -> bool {
        self.due_at(name, paused) <= now() && !self.cluster.local.orders.in_flight.lock().contains_key(name)
    }

    fn attempts(&self, name: &str) -> usize {
        let AcmeState { store, orders, .. } = &*self.cluster.local;
        orders.failure(name, store.version(name)).map_or(0, |failure| failure.attempts)
    }

    fn select_names(&self) -> Arc<Selection> {
        let selection = Arc::new(self.names.load().current());
        let before = self.selection.swap(selection.clone());
        for (name, reason) in selection.skipped.iter().filter(|(name, _)| !before.skipped.contains_key(*name))
        {
            warn!(%name, reason, "no certificate can be ordered for this name");
        }
        selection
    }

    /// Keeps the account's contact and the renewal information current.
    async fn poll(&self) {
        let AcmeState { store, registrar, .. } = &*self.cluster.local;
        loop {
            let authority = self.authority.load_full();
            self.renewal_info.poll(&authority, store, &self.selection.load_full().wanted).await;
            if self.joined.load(Relaxed)
                && let Err(error) = registrar.update_contact(&authority, store).await
            {
                warn!(%error, "cannot update the contact address of the ACME account");
            }
            sleep(TICK).await;
        }
    }

    async fn schedule(self: &Arc<Self>, running: &mut JoinSet<()>) {
        let mut due_since = HashMap::<String, Instant>::new();
        let local = self.cluster.peers.local_id();
        let AcmeState { store, orders, .. } = &*self.cluster.local;
        loop {
            if running.is_empty() {
                sleep(TICK).await;
            } else {
                let _ = timeout(TICK, running.join_next()).await;
            }
            let selection = self.select_names();
            let paused = self.paused_domains();
            let due: Vec<&String> =
                selection.wanted.iter().filter(|name| self.is_due(name, &paused)).collect();
            due_since.retain(|name, _| due.binary_search(&name).is_ok());
            if due.is_empty() || running.len() >= MAX_ORDERS || !self.joined.load(Relaxed) {
                continue;
            }
            // Neither new names nor failing ones may hold up a renewal.
            let class =
                |name: &str| (!self.is_requested(name), store.get(name).is_none(), self.attempts(name));
            let names = self.names.load_full();
            let mut due: Vec<_> =
                due.into_iter().map(|name| (class(name), names.tenant(name), name)).collect();
            orders.read(|saved| saved.turns.sort(&mut due));
            let survey = self.cluster.survey().await;
            let max_orders = self.authority.load().config.max_orders;
            let paused = self.paused_domains();
            let nodes = survey.nodes.len() + 1;
            let has_tenants = names.has_tenants();
            let mut over_budget = HashSet::new();
            for ((is_automatic, is_new, _), tenant, name) in due {
                if survey.taken.contains(name) || !self.is_due(name, &paused) {
                    due_since.remove(name);
                    continue;
                }
                let waited = due_since.entry(name.clone()).or_insert_with(Instant::now).elapsed();
                let budget @ (used, max) = orders.read(|saved| saved.pace.budget(max_orders, nodes, now()));
                // A full budget is left to the pace, which also corrects for a clock that was set back.
                let is_over_share = used < max
                    && has_tenants
                    && is_automatic
                    && is_new
                    && !orders.read(|saved| saved.turns.has_share(&tenant, budget));
                if running.len() < MAX_ORDERS
                    && (!is_automatic || waited >= TAKEOVER_DELAY * rank(name, &local, &survey.nodes))
                    && (orders.pending(name, store.version(name)).is_some()
                        || !is_over_share
                            && orders.update(|saved| saved.pace.try_acquire(max_orders, nodes, now())))
                {
                    orders.update(|saved| {
                        saved.turns.record(tenant, max);
                        true
                    });
                    orders.in_flight.lock().insert(name.clone(), None);
                    running.spawn(self.clone().order(name.clone()));
                } else if is_over_share || used >= max {
                    over_budget.insert(name.clone());
                }
            }
            let names = over_budget.len();
            if self.over_budget.swap(Arc::new(over_budget)).is_empty() && names > 0 {
                warn!(
                    names,
                    max_orders, "certificates wait for proxy.acme.max_orders; raise it, or use a wildcard"
                );
            }
        }
    }

    async fn order(self: Arc<Self>, name: String) {
        let AcmeState { store, orders, .. } = &*self.cluster.local;
        let attempts = self.attempts(&name);
        let version = store.version(&name);
        info!(%name, attempt = attempts + 1, "ordering a certificate");
        match self.obtain(&name, attempts).await {
            None => return,
            Some(Ok(expires_at)) => {
                info!(%name, expires_at = %rfc3339(expires_at), "certificate issued");
                self.results.with_label_values(&["issued"]).inc();
                self.events.publish(Event::CertificateIssued { name: name.clone(), expires_at });
            }
            Some(Err(error)) => {
                let failure = OrderFailure::new(version, attempts, &error, now());
                let error = failure.error.clone();
                let retry_at = failure.retry_at;
                orders.merge(name.clone(), failure);
                warn!(%name, %error, retry_at = %rfc3339(retry_at), "cannot obtain a certificate");
                self.results.with_label_values(&["failed"]).inc();
                self.events.publish(Event::CertificateFailed { name: name.clone(), error, retry_at });
            }
        }
        orders.in_flight.lock().remove(&name);
        store.save().await;
        orders.save().await;
        self.cluster.notify().await;
    }

    /// Orders a certificate and starts to serve it. Returns its expiry, or `None` if it was stopped.
    async fn obtain(&self, name: &str, attempts: usize) -> Option<Result<i64, OrderError>> {
        let AcmeState { store, orders, .. } = &*self.cluster.local;
        let authority = self.authority.load_full();
        let failed = |message: &str, transient| OrderError { message: message.to_owned(), transient };
        if !store.has_room(name) {
            return Some(Err(failed("this node holds the maximum number of certificates", None)));
        }
        let challenge = match name.starts_with("*.") {
            true => AcmeChallenge::Dns01,
            false => authority.challenge_types[attempts % authority.challenge_types.len()],
        };
        let transport = authority.transport();
        let cluster = &*self.cluster;
        let stop = &self.stop;
        let result =
            Attempt { name, challenge, authority: &authority, cluster, transport, stop }.run().await?;
        Some(result.and_then(|record| {
            orders.set_pending(name, None);
            let expires = record.version;
            if expires <= now() {
                let delay = Some(Transient::Unavailable(Duration::from_hours(1)));
                return Err(failed("the new certificate has expired; check the clock", delay));
            }
            store
                .insert(record.succeeding(store.get(name).as_deref(), now()))
                .map_err(|error| failed(&error, None))?;
            orders.update(|saved| {
                saved.failures.remove(name).is_some() | saved.requested.remove(name).is_some()
            });
            Ok(expires)
        }))
    }
}

/// How many of the `others` rank before the `local` node for this name.
fn rank(name: &str, local: &NodeId, others: &[NodeId]) -> u32 {
    let own = weight(local, name);
    others.iter().map(|node| u32::from(weight(node, name) > own)).sum()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_node_has_its_own_rank() {
        let nodes: [NodeId; 3] = ["a", "b", "c"].map(|id| id.parse().unwrap());
        let ranks: BTreeSet<_> = nodes.iter().map(|node| rank("app.example.com", node, &nodes)).collect();
        assert_eq!(ranks, BTreeSet::from([0, 1, 2]));
    }
}
