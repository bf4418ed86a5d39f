//! The endpoints served by agents connected to this node, and which of their upstreams are set aside.

pub(crate) mod view;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use piko_wire::{RouteKey, TenantId};
use prometheus::IntCounterVec;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::outlier;
use super::outlier::{Fault, HealthState, Outcome, OutlierConfig};
use crate::cluster::{Listing, MAX_AGENTS, Table};
use crate::route::target::Target;
use crate::route::upstream::{UpstreamStatus, Upstream};

/// How soon after its time an upstream that is set aside may be tried.
const HALF_OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The upstreams of one endpoint.
pub(super) type Upstreams = Arc<[Arc<Upstream>]>;

/// Endpoint, by protocol, to its tunnels. Entries are copied on change, so a look-up is one clone of an `Arc`.
pub(crate) struct Registry {
    endpoints: RwLock<HashMap<RouteKey, Upstreams>>,
    /// How many of them each tenant has.
    tenant_counts: Mutex<HashMap<TenantId, usize>>,
    table: Arc<Table>,
    changes: watch::Sender<u64>,
    rules: ArcSwap<OutlierConfig>,
    /// Held while one is set aside: two that fail at once do not both take the last place.
    ejection_lock: Mutex<()>,
    /// Those set aside, for [`Registry::run_timers`], which `more` wakes.
    ejected: Mutex<Vec<Weak<Upstream>>>,
    ejection_added: Notify,
    ejections: IntCounterVec,
}

/// A registered upstream. Dropping it takes the upstream out, on panic and cancel too, and once only.
pub(crate) struct Registration {
    registry: Arc<Registry>,
    upstream: Arc<Upstream>,
}

impl Registry {
    /// An empty registry which tells `table`, and so the cluster, of each change. `ejections` counts those set aside,
    /// by why.
    pub(crate) fn new(table: Arc<Table>, rules: OutlierConfig, ejections: IntCounterVec) -> Arc<Self> {
        Arc::new(Registry {
            endpoints: RwLock::default(),
            tenant_counts: Mutex::default(),
            table,
            changes: watch::Sender::new(0),
            rules: ArcSwap::from_pointee(rules),
            ejection_lock: Mutex::default(),
            ejected: Mutex::default(),
            ejection_added: Notify::new(),
            ejections,
        })
    }

    /// Makes `target` an upstream of the endpoint, for that protocol, until the registration drops.
    pub(crate) fn register(self: &Arc<Self>, route: RouteKey, target: Arc<Target>) -> Registration {
        let upstream = Upstream::new(target, route);
        self.change(&upstream.route, |all| all.push(upstream.clone()));
        Registration { registry: self.clone(), upstream }
    }

    /// How often `target` is an upstream of the endpoint.
    pub(crate) fn count(&self, route: &RouteKey, target: &Arc<Target>) -> usize {
        let all = self.lookup(route);
        all.iter().flat_map(|all| all.iter()).filter(|upstream| Arc::ptr_eq(&upstream.target, target)).count()
    }

    /// How many endpoints of this node are the tenant's.
    pub(crate) fn tenant_endpoints(&self, tenant: &TenantId) -> usize {
        self.tenant_counts.lock().get(tenant).copied().unwrap_or_default()
    }

    /// The upstreams of an endpoint on this node that speak the protocol.
    pub(super) fn lookup(&self, route: &RouteKey) -> Option<Upstreams> {
        self.endpoints.read().get(route).cloned()
    }

    /// Counts up at each change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// When an upstream is set aside, and for how long.
    pub(crate) fn rules(&self) -> Guard<Arc<OutlierConfig>> {
        self.rules.load()
    }

    /// Sets upstreams aside by these from now on.
    pub(crate) fn set_rules(&self, rules: OutlierConfig) {
        self.rules.store(Arc::new(rules));
    }

    /// Notes what a service did with a request. `sent`: how many it had answered well when that was sent. `trial`:
    /// the request was to find out whether it works again.
    pub(super) fn record(&self, upstream: &Arc<Upstream>, outcome: Outcome, successes_at_send: u64, probe: bool) {
        let now = Instant::now();
        match (outcome, probe) {
            (Outcome::Good, false) => drop(upstream.successes.fetch_add(1, Relaxed)),
            (Outcome::Bad(fault), false) => self.failed(upstream, fault, successes_at_send, now),
            (Outcome::Good, true) => {
                upstream.successes.fetch_add(1, Relaxed);
                upstream.health.lock().probe_passed(now);
                self.set_status(upstream, UpstreamStatus::Healthy);
                let (endpoint, agent) = (&upstream.route, upstream.target.kind().name());
                info!(%endpoint, agent, "upstream works again");
            }
            (Outcome::Bad(fault), true) => upstream.health.lock().probe_failed(fault, now, &self.rules()),
        }
    }

    fn failed(&self, upstream: &Arc<Upstream>, fault: Fault, successes_at_send: u64, now: Instant) {
        let ejection_lock = self.ejection_lock.lock();
        let successes = upstream.successes.load(Relaxed);
        let may_eject = || self.within_ejection_limit(&upstream.route);
        if !upstream.health.lock().failed(fault, (successes_at_send, successes), now, &self.rules(), may_eject) {
            return;
        }
        upstream.set_passive_status(UpstreamStatus::Ejected);
        // Marked by now, so that the next decision counts it.
        drop(ejection_lock);
        self.ejected.lock().push(Arc::downgrade(upstream));
        self.ejection_added.notify_one();
        self.ejections.with_label_values(&[fault.as_str()]).inc();
        let (endpoint, agent) = (&upstream.route, upstream.target.kind().name());
        warn!(%endpoint, agent, reason = fault.as_str(), "upstream is set aside");
        self.change(&upstream.route, |_| {});
    }

    /// May one more upstream of the endpoint be set aside, those of other nodes counted?
    fn within_ejection_limit(&self, route: &RouteKey) -> bool {
        let local = self.lookup(route);
        let local = local.iter().flat_map(|all| all.iter());
        let (mut all, mut ejected) =
            local.fold((0, 0), |(all, ejected), upstream| (all + 1, ejected + u64::from(upstream.status() != UpstreamStatus::Healthy)));
        for peer in self.table.remote(route).iter().flat_map(|routes| routes.iter()) {
            all += u64::from(peer.listed.upstreams);
            ejected += u64::from(peer.listed.out);
        }
        outlier::within_ejection_limit(all, ejected)
    }

    /// Lets a request try an upstream that is due. Returns `None` if another one does already.
    pub(super) fn begin_probe(&self, upstream: &Arc<Upstream>) -> Option<Duration> {
        let timeout = upstream.health.lock().begin_probe(Instant::now())?;
        self.set_status(upstream, UpstreamStatus::Ejected);
        Some(timeout)
    }

    /// Ends a trial that has told nothing: the upstream is due for another.
    pub(super) fn probe_ended(&self, upstream: &Arc<Upstream>) {
        upstream.health.lock().probe_ended();
        self.set_status(upstream, UpstreamStatus::HalfOpen);
    }

    fn set_status(&self, upstream: &Upstream, status: UpstreamStatus) {
        upstream.set_passive_status(status);
        self.change(&upstream.route, |_| {});
    }

    /// Makes upstreams due when their time is over, and tells the cluster, which sends one a request then. Until
    /// stopped.
    pub(crate) async fn run_timers(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let next = async {
                if self.ejected.lock().is_empty() {
                    // `Notify` keeps a permit: one that was set aside since the look above is not missed.
                    self.ejection_added.notified().await;
                }
                sleep(HALF_OPEN_CHECK_INTERVAL).await;
            };
            if stop.run_until_cancelled(next).await.is_none() {
                return;
            }
            let mut all = Vec::new();
            // Collected, since `set` below takes other locks.
            self.ejected.lock().retain(|upstream| {
                let kept = upstream.upgrade().filter(|upstream| upstream.passive_status() != UpstreamStatus::Healthy);
                all.extend(kept.clone());
                kept.is_some()
            });
            let now = Instant::now();
            for upstream in all {
                let half_open = matches!(upstream.health.lock().state(now), HealthState::HalfOpen(_));
                if half_open && upstream.passive_status() == UpstreamStatus::Ejected {
                    self.set_status(&upstream, UpstreamStatus::HalfOpen);
                }
            }
        }
    }

    /// Counts an endpoint that has come, or gone.
    fn update_tenant_count(&self, route: &RouteKey, added: bool) {
        let Some(tenant) = &route.endpoint.tenant else { return };
        let mut all = self.tenant_counts.lock();
        let count = all.entry(tenant.clone()).or_default();
        *count = if added { *count + 1 } else { count.saturating_sub(1) };
        if *count == 0 {
            all.remove(tenant);
        }
    }

    fn change(&self, route: &RouteKey, edit: impl FnOnce(&mut Vec<Arc<Upstream>>)) {
        // Under the one lock: the table must hear of counts in the order they came about.
        let mut endpoints = self.endpoints.write();
        let mut all = endpoints.get(route).map(|all| all.to_vec()).unwrap_or_default();
        let before = all.len();
        edit(&mut all);
        if before == 0 && all.is_empty() {
            return; // the tunnel of one that was judged is gone
        }
        self.table.set_local(route, listed(&all));
        if (before == 0) != all.is_empty() {
            self.update_tenant_count(route, before == 0);
        }
        if all.is_empty() {
            endpoints.remove(route);
        } else {
            endpoints.insert(route.clone(), all.into());
        }
        drop(endpoints);
        self.changes.send_modify(|n| *n += 1);
    }
}

/// The part of an endpoint's upstreams that other nodes are told.
pub(super) fn listed(all: &[Arc<Upstream>]) -> Listing {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let ejected = all.iter().filter(|upstream| upstream.status() == UpstreamStatus::Ejected).count();
    let agents = agents(all.iter().filter(|upstream| upstream.status() != UpstreamStatus::Ejected));
    Listing { upstreams: count(all.len()), out: count(ejected), agents }
}

/// The keys of the agents that these upstreams belong to, each once; 0 where there are too many to name.
fn agents<'u>(upstreams: impl Iterator<Item = &'u Arc<Upstream>>) -> [u32; MAX_AGENTS] {
    let mut keys: Vec<_> = upstreams.filter_map(|upstream| upstream.target.kind().agent_key()).collect();
    keys.sort_unstable();
    keys.dedup();
    let mut listed = [0; MAX_AGENTS];
    if keys.len() <= MAX_AGENTS {
        listed[..keys.len()].copy_from_slice(&keys);
    }
    listed
}

impl Registration {
    /// What it is an upstream of.
    pub(crate) fn route(&self) -> &RouteKey {
        &self.upstream.route
    }

    /// Takes what the agent's probe says of the service. Returns `false` if it is nothing new.
    pub(crate) fn report(&self, healthy: bool) -> bool {
        if !self.upstream.set_down(!healthy) {
            return false;
        }
        let (endpoint, agent) = (&self.upstream.route, self.upstream.target.kind().name());
        match healthy {
            true => info!(%endpoint, agent, "upstream works again, by its probe"),
            false => {
                self.registry.ejections.with_label_values(&["probe"]).inc();
                warn!(%endpoint, agent, reason = "probe", "upstream is set aside");
            }
        }
        self.registry.change(endpoint, |_| {});
        true
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let removed = &self.upstream;
        self.registry.change(&removed.route, |all| {
            // One registration, one entry: a tunnel may listen on an endpoint twice.
            if let Some(at) = all.iter().position(|upstream| Arc::ptr_eq(upstream, removed)) {
                all.remove(at);
            }
        });
    }
}
