//! The registry of local upstreams by endpoint, including their ejections.
//!
//! A listener holds a [`Registration`] for as long as it is open. Every change goes through `Registry::change`, which
//! advertises it to the cluster and wakes the requests that wait for an upstream. `last_resort` demotes the upstreams
//! of an agent that shuts down, [`siblings`] compares the listeners of one route, and [`view`] serves status output.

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

/// The local upstreams of each route. Entries are copy-on-write, so a lookup only clones an `Arc`.
pub(crate) struct Registry {
    endpoints: RwLock<HashMap<RouteId, Upstreams>>,
    /// The number of endpoints per tenant.
    tenant_counts: Mutex<Holdings>,
    table: Arc<Table>,
    changes: watch::Sender<u64>,
    rules: ArcSwap<OutlierConfig>,
    /// This lock serializes ejection decisions, so that concurrent failures cannot exceed the ejection limit.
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

    /// Returns how many times `target` is registered for the route.
    pub(crate) fn count(&self, route: &RouteId, target: &Arc<Target>) -> usize {
        let all = self.lookup(route);
        all.iter().flat_map(|all| all.iter()).filter(|upstream| Arc::ptr_eq(&upstream.target, target)).count()
    }

    /// Returns the number of the tenant's endpoints on this node, and that of all tenants'.
    pub(crate) fn tenant_endpoints(&self, tenant: &Tenant) -> (usize, usize) {
        let all = self.tenant_counts.lock();
        (all.of(tenant), all.total())
    }

    /// Returns whether the route has an upstream on this node.
    pub(crate) fn contains(&self, route: &RouteId) -> bool {
        self.endpoints.read().contains_key(route)
    }

    /// Returns the local upstreams of a route.
    pub(super) fn lookup(&self, route: &RouteId) -> Option<Upstreams> {
        self.endpoints.read().get(route).cloned()
    }

    /// Subscribes to a counter that increments on each change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns the outlier detection settings.
    pub(crate) fn rules(&self) -> Guard<Arc<OutlierConfig>> {
        self.rules.load()
    }

    /// Replaces the outlier detection settings.
    pub(crate) fn set_rules(&self, rules: OutlierConfig) {
        self.rules.store(Arc::new(rules));
    }

    /// Records the outcome of a request other than a probe. `successes_at_send` is the upstream's success counter when
    /// the request was sent.
    pub(super) fn record(&self, upstream: &Arc<Upstream>, outcome: Outcome, successes_at_send: u64) {
        match outcome {
            Outcome::Good => {
                upstream.successes.fetch_add(1, Relaxed);
            }
            Outcome::Bad(fault) => self.failed(upstream, fault, successes_at_send, Instant::now()),
        }
    }

    /// Records the outcome of a half-open probe, which either ends the ejection or renews it.
    pub(super) fn record_probe(&self, upstream: &Upstream, outcome: Outcome) {
        let now = Instant::now();
        match outcome {
            Outcome::Good => {
                upstream.successes.fetch_add(1, Relaxed);
                upstream.health.lock().probe_passed(now);
                self.set_status(upstream, UpstreamStatus::Healthy);
                let endpoint = &upstream.route;
                let agent = upstream.target.kind().name();
                info!(%endpoint, agent, "upstream recovered");
            }
            Outcome::Bad(fault) => upstream.health.lock().probe_failed(fault, now, &self.rules()),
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

    /// Records a failure, and ejects the upstream if outlier detection says so.
    fn failed(&self, upstream: &Arc<Upstream>, fault: Fault, successes_at_send: u64, now: Instant) {
        let ejection_lock = self.ejection_lock.lock();
        let successes = upstream.successes.load(Relaxed);
        let may_eject = || self.within_ejection_limit(&upstream.route) || self.has_standby_for(upstream);
        let is_ejected = upstream.health.lock().failed(
            fault,
            (successes_at_send, successes),
            now,
            &self.rules(),
            may_eject,
        );
        if !is_ejected {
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
        self.advertise(&upstream.route);
    }

    /// Returns whether one more upstream of the route may be ejected, counting those on other nodes.
    fn within_ejection_limit(&self, route: &RouteId) -> bool {
        let mut all = 0;
        let mut ejected = 0;
        for upstream in self.lookup(route).iter().flat_map(|local| local.iter()) {
            all += 1;
            ejected += u64::from(upstream.status() != UpstreamStatus::Healthy);
        }
        for peer in self.table.remote(route).iter().flat_map(|routes| routes.iter()) {
            all += u64::from(peer.listed.upstreams);
            ejected += u64::from(peer.listed.out);
        }
        outlier::within_ejection_limit(all, ejected)
    }

    /// Returns whether a standby can take over from the upstream. The ejection limit then does not apply, or the last
    /// failing upstreams would keep all traffic from it.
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
        self.advertise(&upstream.route);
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
            self.expire_ejections();
        }
    }

    /// Forgets the upstreams that have recovered or left, and makes those half-open whose ejection has expired.
    fn expire_ejections(&self) {
        // Collect first, because `set_status` takes other locks.
        let mut still_ejected = Vec::new();
        self.ejected.lock().retain(|upstream| match upstream.upgrade() {
            Some(upstream) if upstream.passive_status() != UpstreamStatus::Healthy => {
                still_ejected.push(upstream);
                true
            }
            _ => false,
        });

        let now = Instant::now();
        for upstream in still_ejected {
            // Without the lock, a late success could end the ejection between the check and the change.
            let _ejection_lock = self.ejection_lock.lock();
            let half_open = matches!(upstream.health.lock().state(now), HealthState::HalfOpen(_));
            if half_open && upstream.passive_status() == UpstreamStatus::Ejected {
                self.set_status(&upstream, UpstreamStatus::HalfOpen);
            }
        }
    }

    /// Reports a change in the health of the route's upstreams to the cluster and to waiting requests.
    fn advertise(&self, route: &RouteId) {
        self.change(route, |_| {});
    }

    /// Edits the route's upstreams, and reports the result to the cluster and to waiting requests.
    fn change(&self, route: &RouteId, edit: impl FnOnce(&mut Vec<Arc<Upstream>>)) {
        // Hold the lock throughout, so that the table sees changes in order.
        let mut endpoints = self.endpoints.write();
        let mut all = endpoints.get(route).map(|all| all.to_vec()).unwrap_or_default();
        let before = all.len();
        let was_counted = is_counted(&all);
        edit(&mut all);
        if before == 0 && all.is_empty() {
            // This was a health update for an upstream that is already unregistered.
            return;
        }

        self.table.set_local(route, listed(&all));
        let tenant = &route.endpoint.tenant;
        match (was_counted, is_counted(&all)) {
            (false, true) => self.tenant_counts.lock().add(tenant, 1),
            (true, false) => self.tenant_counts.lock().remove(tenant, 1),
            (false, false) | (true, true) => {}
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

/// Returns whether a route with these upstreams counts as an endpoint of its own.
fn is_counted(all: &[Arc<Upstream>]) -> bool {
    all.iter().any(|upstream| !upstream.is_duplicate)
}

/// Returns the summary of an endpoint's upstreams that is advertised to other nodes.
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

    /// Records that the agent checks a password for this listener.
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
        let has_changed = self.upstream.set_down(!healthy);
        if !has_changed {
            return false;
        }

        let endpoint = &self.upstream.route;
        let agent = self.upstream.target.kind().name();
        if healthy {
            info!(%endpoint, agent, "upstream recovered: health check passed");
        } else {
            // In metrics and logs, `probe` means the agent's health check, and not a half-open probe.
            self.registry.ejections.with_label_values(&["probe"]).inc();
            warn!(%endpoint, agent, reason = "probe", "upstream ejected");
        }
        self.registry.advertise(endpoint);
        true
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.withdraw();
    }
}
