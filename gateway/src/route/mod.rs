//! Upstream selection for requests, with a grace period for agents that are reconnecting.
//!
//! Start with [`dispatch`], the retry loop. For each attempt it calls [`Router::select`], opens a stream through
//! [`transport`], and lets [`retry`] decide whether a failure allows another attempt.
//!
//! - [`registry`] holds this node's [`upstream`]s, and `links` holds its links to other nodes. Each leads to a
//!   [`target`], which may have additional [`lane`]s.
//! - `select` waits out the grace period, and `pick` makes one immediate choice.
//! - `claimed`, `chosen`, `priority` and [`distance`] narrow the candidates. `p2c` then balances among the rest, by
//!   `weight` and load or by the ring in [`affinity`].
//! - `in_flight` counts a request and reports its outcome to [`outlier`] detection. [`limiter`] sheds excess load.
//! - `availability` finds out what else could serve a request, and [`explain`] lists every candidate for operators.

pub(crate) mod affinity;
mod availability;
mod changes;
mod chosen;
mod claimed;
pub(crate) mod dispatch;
pub(crate) mod distance;
pub(crate) mod explain;
mod in_flight;
pub(crate) mod lane;
pub(crate) mod limiter;
mod links;
pub(crate) mod outlier;
mod owners;
mod p2c;
mod pick;
pub(crate) mod preference;
mod priority;
mod recent;
pub(crate) mod registry;
mod remote_retry;
pub(crate) mod retry;
pub(crate) mod roster;
mod select;
mod startup;
pub(crate) mod state;
pub(crate) mod subrequest;
pub(crate) mod target;
mod tenancy;
pub(crate) mod transport;
pub(crate) mod upstream;
mod weight;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use piko_cluster::Load;
use piko_policy::Liveness;
use piko_policy::share::Tenant;
use piko_wire::{EndpointKey, NodeId, Protocol, RouteId};

use crate::cluster::{RemoteNode, Table};
use crate::names::ClaimedName;
use affinity::{Key, Rings};
pub(crate) use in_flight::{Exclusion, InFlight};
pub(crate) use links::Entry;
pub(crate) use links::Links;
use outlier::OutlierConfig;
use owners::OwnerChanges;
use preference::{AgentPreference, ChosenAgent};
use recent::Recent;
pub(crate) use registry::Registry;
pub(crate) use registry::view::UpstreamView;
pub(crate) use remote_retry::{MAX_RETRY_BUFFER, RemoteRetry, fits_retry_buffer};
use roster::Rosters;
pub(crate) use startup::StartupGrace;
pub(crate) use target::{Kind, Target};
pub(crate) use tenancy::Tenancy;

/// The selector of upstreams. A node has one, which its proxy port and its peer port share.
pub(crate) struct Router {
    registry: Arc<Registry>,
    table: Arc<Table>,
    links: Arc<Links>,
    recent: Recent,
    rings: Rings,
    rosters: Rosters,
    /// How long a request waits for an endpoint that has just lost its last upstream.
    grace: Duration,
    /// Whether the other nodes' tables have arrived or the wait for them has ended. From then on, an endpoint that is
    /// missing from the table does not exist.
    has_joined: AtomicBool,
    pub(crate) startup: StartupGrace,
    pub(crate) tenancy: Tenancy,
    pub(crate) owners: OwnerChanges,
}

/// The properties of a request that affect selection, besides its route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Criteria<'a> {
    /// Candidates that must not be selected again.
    pub excluded: &'a [Exclusion],
    /// Whether the request is idempotent and has no body to stream. Such a request can always be sent again, so it may
    /// probe an ejected upstream.
    pub repeatable: bool,
    /// The affinity key of a sticky client. It is set if the endpoint configures affinity, or if the client's
    /// connection has started a login that only one service knows about.
    pub key: Option<Key>,
    /// The agents that a plugin has chosen, or that an earlier attempt has tried.
    pub preference: Option<&'a AgentPreference>,
    /// The tenants' generation when the request began. The request gets no upstream of a tenant that has changed its
    /// owner since then.
    pub generation: u64,
}

impl<'a> Criteria<'a> {
    /// Returns whether a local upstream or a link accepts requests, is not full and is not excluded.
    fn is_available(&self, target: &Target) -> bool {
        is_available(self.excluded, target, None)
    }

    fn chosen(&self) -> Option<ChosenAgent> {
        self.preference?.chosen
    }

    fn claim(&self) -> Option<&'a ClaimedName> {
        self.preference?.claim.as_ref()
    }

    /// Returns the keys of the agents to avoid. An affinity key takes precedence.
    fn avoided(&self) -> &[u32] {
        match self.preference {
            Some(preference) if self.key.is_none() => &preference.avoided,
            _ => &[],
        }
    }
}

impl Router {
    /// Creates a router whose requests wait up to `grace` for an endpoint that has just lost its last upstream.
    pub(crate) fn new(
        registry: Arc<Registry>,
        table: Arc<Table>,
        links: Arc<Links>,
        rosters: Rosters,
        grace: Duration,
    ) -> Self {
        Router {
            registry,
            table,
            links,
            recent: Recent::default(),
            rings: Rings::default(),
            rosters,
            grace,
            has_joined: AtomicBool::new(false),
            startup: StartupGrace::new(grace),
            tenancy: Tenancy::default(),
            owners: OwnerChanges::default(),
        }
    }

    /// Records that the node has joined the cluster, so its table of endpoints is complete.
    pub(crate) fn joined(&self) {
        self.has_joined.store(true, Relaxed);
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined.load(Relaxed)
    }

    /// Returns whether the name has a listener of any protocol, or had one recently.
    fn listener_liveness(&self, key: &EndpointKey) -> Liveness {
        let routes = RouteId::all(key);
        if routes.iter().any(|route| self.exists(route)) {
            Liveness::Live
        } else if routes.iter().any(|route| self.had_upstream_recently(route)) {
            Liveness::Recent
        } else {
            Liveness::Absent
        }
    }

    /// Returns whether any active node has a listener for the route.
    fn exists(&self, route: &RouteId) -> bool {
        self.registry.lookup(route).is_some() || self.table.remote(route).is_some()
    }

    /// Returns whether the name has a UDP listener and no other.
    pub(crate) fn has_only_udp(&self, listener: &EndpointKey) -> bool {
        RouteId::all(listener).iter().all(|route| self.exists(route) == route.is_udp())
    }

    /// Returns the route of a UDP flow. Nodes of release 0.3.0 list UDP listeners as TCP, so that route stands in while
    /// there is no other. A listener that really serves TCP refuses the flow.
    pub(crate) fn flow_route(&self, listener: &EndpointKey) -> RouteId {
        let udp = RouteId::udp(listener.clone());
        let tcp = listener.by(Protocol::Tcp).into();
        if self.exists(&udp) || !self.exists(&tcp) { udp } else { tcp }
    }

    /// Returns whether a Go agent that is served for HTTP would also get a TCP connection to this listener.
    pub(crate) fn serves_tcp_as_http(&self, listener: &EndpointKey) -> bool {
        let route = listener.by(Protocol::Tcp).into();
        self.registry.lookup(&route).is_some_and(|all| all.iter().any(|upstream| upstream.is_duplicate))
            || self.table.remote(&route).is_some_and(|all| all.iter().any(|peer| peer.listed.duplicates > 0))
    }

    /// Returns whether the endpoint had an upstream recently, judging by its last request or, if it was idle, by when
    /// its last listener disconnected.
    fn had_upstream_recently(&self, route: &RouteId) -> bool {
        let left_recently =
            || self.table.gone_for(&route.endpoint).is_some_and(|gone| gone < recent::RETENTION);
        self.recent.contains(route) || left_recently()
    }

    /// Returns whether one of the route's listeners on this node checks a password.
    pub(crate) fn checks_password(&self, route: &RouteId) -> bool {
        self.registry.lookup(route).is_some_and(|all| all.iter().any(|upstream| upstream.has_basic_auth()))
    }

    /// Returns the time since the last listener of the endpoint, or of a wildcard that covers it, disconnected. Returns
    /// `None` if this node has seen none.
    fn gone_for(&self, endpoint: &EndpointKey) -> Option<Duration> {
        let exact = self.table.gone_for(endpoint);
        if !self.table.names().has_wildcards() {
            return exact;
        }

        let wildcards = endpoint.endpoint.wildcards().filter_map(|pattern| pattern.parse().ok());
        let wildcards = wildcards.map(|id| EndpointKey { tenant: endpoint.tenant.clone(), endpoint: id });
        wildcards.filter_map(|wildcard| self.table.gone_for(&wildcard)).chain(exact).min()
    }

    /// Returns whether a listener of exactly this name has been lost.
    pub(crate) fn has_served(&self, endpoint: &EndpointKey) -> bool {
        self.table.gone_for(endpoint).is_some()
    }

    /// Returns the outlier detection settings for local upstreams.
    pub(crate) fn rules(&self) -> arc_swap::Guard<Arc<OutlierConfig>> {
        self.registry.rules()
    }

    /// Replaces the outlier detection settings.
    pub(crate) fn set_rules(&self, rules: OutlierConfig) {
        self.registry.set_rules(rules);
    }

    /// Counts a stream as in flight on the direct link to a node, for a detour or a resumed tunnel. Returns `None`
    /// unless the link is healthy and has room for the tenant.
    pub(crate) fn link(&self, node: &NodeId, tenant: &Tenant) -> Option<InFlight> {
        let tenant = self.tenancy.share_of(tenant);
        let (target, is_good) = self.links.by_id(node)?;
        if !is_good || !is_available(&[], &target, None) || !target.has_share(tenant) {
            return None;
        }
        Some(InFlight::remote(target, Load::default(), None).charged_to(tenant))
    }
}

/// Returns whether the target is eligible and has capacity for another request.
fn is_available(excluded: &[Exclusion], target: &Target, through: Option<&RemoteNode>) -> bool {
    !target.is_full() && is_eligible(excluded, target, through)
}

/// Returns whether the target accepts requests and this path is not excluded, even if the target is full. For a detour,
/// `through` is the final node.
fn is_eligible(excluded: &[Exclusion], target: &Target, through: Option<&RemoteNode>) -> bool {
    target.accepts()
        && !excluded.iter().any(|exclusion| exclusion.matches(target.id(), through.map(|node| &node.id)))
}
