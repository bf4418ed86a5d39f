//! The registry of local upstreams by endpoint, including their ejections.

mod last_resort;
pub(crate) mod siblings;
pub(crate) mod view;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use piko_policy::share::{Holdings, Tenant};
use piko_tunnel::liveness::state::{Link, Role};
use piko_wire::RouteId;
use prometheus::IntCounterVec;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::outlier;
use super::outlier::{Fault, HealthState, Outcome, OutlierConfig};
use super::recent::Recent;
use super::roster::{RosterEntry, summarize};
use crate::cluster::{Listing, Table};
use crate::route::target::Target;
pub(crate) use crate::route::upstream::ListenerOptions;
use crate::route::upstream::{Upstream, UpstreamStatus};

/// How often ejected upstreams are checked for the transition to half-open.
const HALF_OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The upstreams of one endpoint.
pub(super) type Upstreams = Arc<[Arc<Upstream>]>;

/// Maps each route to its local upstreams. Entries are copy-on-write, so a lookup only clones an `Arc`.
pub(crate) struct Registry {
    endpoints: RwLock<HashMap<RouteId, Upstreams>>,
    /// The number of endpoints per tenant.
    tenant_counts: Mutex<Holdings>,
    table: Arc<Table>,
    changes: watch::Sender<u64>,
    rules: ArcSwap<OutlierConfig>,
    /// Serializes ejection decisions, so that concurrent failures cannot exceed the ejection limit.
    ejection_lock: Mutex<()>,
    /// The ejected upstreams, for [`Registry::run_timers`], which `ejection_added` wakes.
    ejected: Mutex<Vec<Weak<Upstream>>>,
    ejection_added: Notify,
    ejections: IntCounterVec,
    /// The routes of tunnels that have lost their connection, and may be resumed.
    pub(super) disconnected: Recent,
}

/// A registered upstream. Dropping it unregisters the upstream exactly once, also on panic or cancellation.
pub(crate) struct Registration {
    registry: Arc<Registry>,
    upstream: Arc<Upstream>,
}

impl Registry {
    /// Creates an empty registry that reports each change to `table`, and through it to the cluster. `ejections` counts
    /// ejections by reason.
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
            disconnected: Recent::default(),
            ejections,
        })
    }

    /// Adds `target` as an upstream of the route until the registration is dropped.
    pub(crate) fn register(
        self: &Arc<Self>,
        route: impl Into<RouteId>,
        target: Arc<Target>,
        options: ListenerOptions,
    ) -> Registration {
        target.registrations.fetch_add(1, Relaxed);
        let upstream = Upstream::new(target, route.into(), options);
        self.change(&upstream.route, |all| all.push(upstream.clone()));
        Registration { registry: self.clone(), upstream }
    }

    /// How many times `target` is registered for the route.
    pub(crate) fn count(&self, route: &RouteId, target: &Arc<Target>) -> usize {
        let all = self.lookup(route);
        all.iter().flat_map(|all| all.iter()).filter(|upstream| Arc::ptr_eq(&upstream.target, target)).count()
    }

    /// The number of the tenant's endpoints on this node, and that of all tenants'.
    pub(crate) fn tenant_endpoints(&self, tenant: &Tenant) -> (usize, usize) {
        let all = self.tenant_counts.lock();
        (all.of(tenant), all.total())
    }

    /// Whether the route has an upstream on this node.
    pub(crate) fn contains(&self, route: &RouteId) -> bool {
        self.endpoints.read().contains_key(route)
    }

    /// The local upstreams of a route.
    pub(super) fn lookup(&self, route: &RouteId) -> Option<Upstreams> {
        self.endpoints.read().get(route).cloned()
    }

    /// Subscribes to a counter that increments on each change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// The outlier detection settings.
    pub(crate) fn rules(&self) -> Guard<Arc<OutlierConfig>> {
        self.rules.load()
    }

    /// Replaces the outlier detection settings.
    pub(crate) fn set_rules(&self, rules: OutlierConfig) {
        self.rules.store(Arc::new(rules));
    }

    /// Records the outcome of a request. `successes_at_send` is the upstream's success counter when the request was
    /// sent, and `probe` marks a half-open probe.
    pub(super) fn record(
        &self,
        upstream: &Arc<Upstream>,
        outcome: Outcome,
        successes_at_send: u64,
        probe: bool,
    ) {
        let now = Instant::now();
        match (outcome, probe) {
            (Outcome::Good, false) => drop(upstream.successes.fetch_add(1, Relaxed)),
            (Outcome::Bad(fault), false) => self.failed(upstream, fault, successes_at_send, now),
            (Outcome::Good, true) => {
                upstream.successes.fetch_add(1, Relaxed);
                upstream.health.lock().probe_passed(now);
                self.set_status(upstream, UpstreamStatus::Healthy);
                let endpoint = &upstream.route;
                let agent = upstream.target.kind().name();
                info!(%endpoint, agent, "upstream recovered");
            }
            (Outcome::Bad(fault), true) => upstream.health.lock().probe_failed(fault, now, &self.rules()),
        }
    }

    /// Records a good response to a request that had been recorded as a timeout.
    pub(super) fn record_late_success(&self, upstream: &Upstream) {
        upstream.successes.fetch_add(1, Relaxed);
        let _ejection_lock = self.ejection_lock.lock();
        let has_recovered = upstream.health.lock().responded_late();
        if has_recovered {
            self.set_status(upstream, UpstreamStatus::Healthy);
            let agent = upstream.target.kind().name();
            info!(endpoint = %upstream.route, agent, "upstream recovered: a slow response has arrived");
        }
    }

    fn failed(&self, upstream: &Arc<Upstream>, fault: Fault, successes_at_send: u64, now: Instant) {
        let ejection_lock = self.ejection_lock.lock();
        let successes = upstream.successes.load(Relaxed);
        let may_eject = || self.within_ejection_limit(&upstream.route) || self.has_standby_for(upstream);
        if !upstream.health.lock().failed(
            fault,
            (successes_at_send, successes),
            now,
            &self.rules(),
            may_eject,
        ) {
            return;
        }
        upstream.set_passive_status(UpstreamStatus::Ejected);
        // Unlock only after the status is set, so that the next decision counts this ejection.
        drop(ejection_lock);
        self.ejected.lock().push(Arc::downgrade(upstream));
        self.ejection_added.notify_one();
        self.ejections.with_label_values(&[fault.as_str()]).inc();
        let endpoint = &upstream.route;
        let agent = upstream.target.kind().name();
        warn!(%endpoint, agent, reason = fault.as_str(), "upstream ejected");
        self.change(&upstream.route, |_| {});
    }

    /// Whether one more upstream of the route may be ejected, counting those on other nodes.
    fn within_ejection_limit(&self, route: &RouteId) -> bool {
        let local = self.lookup(route);
        let local = local.iter().flat_map(|all| all.iter());
        let (mut all, mut ejected) = local.fold((0, 0), |(all, ejected), upstream| {
            (all + 1, ejected + u64::from(upstream.status() != UpstreamStatus::Healthy))
        });
        for peer in self.table.remote(route).iter().flat_map(|routes| routes.iter()) {
            all += u64::from(peer.listed.upstreams);
            ejected += u64::from(peer.listed.out);
        }
        outlier::within_ejection_limit(all, ejected)
    }

    /// Whether a standby can take over from the upstream. The ejection limit then does not apply, or the last failing
    /// upstreams would keep all traffic from it.
    fn has_standby_for(&self, failing: &Upstream) -> bool {
        let local = self.lookup(&failing.route);
        let remote = self.table.remote(&failing.route);
        let mut local = local.iter().flat_map(|all| all.iter());
        let mut remote = remote.iter().flat_map(|routes| routes.iter());
        local.any(|other| other.priority > failing.priority && other.status() == UpstreamStatus::Healthy)
            || remote.any(|peer| peer.listed.priority > failing.priority && peer.listed.good() > 0)
    }

    /// Starts a probe of a half-open upstream and returns the probe timeout. Returns `None` if one is already running.
    pub(super) fn begin_probe(&self, upstream: &Arc<Upstream>) -> Option<Duration> {
        let timeout = upstream.health.lock().begin_probe(Instant::now())?;
        self.set_status(upstream, UpstreamStatus::Ejected);
        Some(timeout)
    }

    /// Ends a probe that had no outcome. The upstream becomes half-open again.
    pub(super) fn probe_ended(&self, upstream: &Arc<Upstream>) {
        upstream.health.lock().probe_ended();
        self.set_status(upstream, UpstreamStatus::HalfOpen);
    }

    fn set_status(&self, upstream: &Upstream, status: UpstreamStatus) {
        upstream.set_passive_status(status);
        self.change(&upstream.route, |_| {});
    }

    /// Makes upstreams half-open when their ejection expires, until stopped. The cluster is notified so that other
    /// nodes send probes too.
    pub(crate) async fn run_timers(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let next = async {
                if self.ejected.lock().is_empty() {
                    // `Notify` stores a permit, so an ejection since the check above is not missed.
                    self.ejection_added.notified().await;
                }
                sleep(HALF_OPEN_CHECK_INTERVAL).await;
            };
            if stop.run_until_cancelled(next).await.is_none() {
                return;
            }
            let mut all = Vec::new();
            // Collect first, because `set_status` takes other locks.
            self.ejected.lock().retain(|upstream| {
                let kept = upstream
                    .upgrade()
                    .filter(|upstream| upstream.passive_status() != UpstreamStatus::Healthy);
                all.extend(kept.clone());
                kept.is_some()
            });
            let now = Instant::now();
            for upstream in all {
                // Without the lock, a late success could end the ejection between the check and the change.
                let _ejection_lock = self.ejection_lock.lock();
                let half_open = matches!(upstream.health.lock().state(now), HealthState::HalfOpen(_));
                if half_open && upstream.passive_status() == UpstreamStatus::Ejected {
                    self.set_status(&upstream, UpstreamStatus::HalfOpen);
                }
            }
        }
    }

    /// Updates the tenant's count for an added or removed endpoint.
    fn update_tenant_count(&self, route: &RouteId, added: bool) {
        let all = &mut *self.tenant_counts.lock();
        let tenant = &route.endpoint.tenant;
        if added { all.add(tenant, 1) } else { all.remove(tenant, 1) }
    }

    fn change(&self, route: &RouteId, edit: impl FnOnce(&mut Vec<Arc<Upstream>>)) {
        // Hold the lock throughout, so that the table sees changes in order.
        let mut endpoints = self.endpoints.write();
        let mut all = endpoints.get(route).map(|all| all.to_vec()).unwrap_or_default();
        let before = all.len();
        let was_counted = is_counted(&all);
        edit(&mut all);
        if before == 0 && all.is_empty() {
            return; // a health update for an upstream that is already unregistered
        }
        self.table.set_local(route, listed(&all));
        if was_counted != is_counted(&all) {
            self.update_tenant_count(route, !was_counted);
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

/// Whether a route with these upstreams counts as an endpoint of its own.
fn is_counted(all: &[Arc<Upstream>]) -> bool {
    all.iter().any(|upstream| !upstream.is_duplicate)
}

/// The summary of an endpoint's upstreams that is advertised to other nodes.
pub(super) fn listed(all: &[Arc<Upstream>]) -> Listing {
    let entry = |upstream: &Arc<Upstream>| RosterEntry {
        key: upstream.target.kind().agent_key().unwrap_or_default(),
        priority: upstream.priority,
        is_healthy: upstream.status() != UpstreamStatus::Ejected,
    };
    let duplicates = all.iter().filter(|upstream| upstream.is_duplicate).count();
    let duplicates = u16::try_from(duplicates).unwrap_or(u16::MAX);
    Listing { duplicates, ..summarize(&Vec::from_iter(all.iter().map(entry))) }
}

impl Registration {
    pub(crate) fn route(&self) -> &RouteId {
        &self.upstream.route
    }

    pub(crate) fn set_basic_auth(&self) {
        self.upstream.set_basic_auth(true);
    }

    /// Removes the upstream from routing, on all nodes. A tunnel's other listeners on the endpoint stay.
    pub(crate) fn withdraw(&self) {
        let line = self.upstream.target.line();
        if matches!(line.link(), Link::Disconnected { .. } | Link::Unproven { .. })
            && line.role() < Role::Retired
        {
            self.registry.disconnected.touch(self.route());
        }
        self.registry.change(self.route(), |all| all.retain(|other| !Arc::ptr_eq(other, &self.upstream)));
    }

    /// Undoes [`Registration::withdraw`].
    pub(crate) fn restore(&self) {
        self.registry.change(self.route(), |all| {
            if !all.iter().any(|other| Arc::ptr_eq(other, &self.upstream)) {
                all.push(self.upstream.clone());
            }
        });
    }

    /// Applies the result of the agent's health check. Returns `false` if nothing changed.
    pub(crate) fn report(&self, healthy: bool) -> bool {
        if !self.upstream.set_down(!healthy) {
            return false;
        }
        let endpoint = &self.upstream.route;
        let agent = self.upstream.target.kind().name();
        match healthy {
            true => info!(%endpoint, agent, "upstream recovered: health check passed"),
            false => {
                self.registry.ejections.with_label_values(&["probe"]).inc();
                warn!(%endpoint, agent, reason = "probe", "upstream ejected");
            }
        }
        self.registry.change(endpoint, |_| {});
        true
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.withdraw();
    }
}
