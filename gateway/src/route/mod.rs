//! Upstream selection for requests, with a grace period for agents that are reconnecting.

pub(crate) mod affinity;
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
use piko_tunnel::boxed::boxed;
use piko_wire::{EndpointKey, NodeId, Protocol, RouteId};
use tokio::time::{Instant, timeout_at};

use crate::cluster::{RemoteNode, RemoteRoute, Table};
use crate::names::ClaimedName;
use affinity::{Key, Rings};
use changes::RoutingChanges;
use dispatch::Attempts;
pub(crate) use in_flight::{Exclusion, InFlight};
pub(crate) use links::Entry;
pub(crate) use links::Links;
use outlier::OutlierConfig;
use owners::OwnerChanges;
use piko_policy::Failure;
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
    /// The request is idempotent and can be replayed, so it can probe an ejected upstream and be retried if that fails.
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

/// The places where another upstream could take a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Alternatives {
    /// An agent of this node could take the request.
    pub local: bool,
    /// An agent of another node could take the request, over a healthy link.
    pub remote: bool,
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

    /// Selects an upstream for the route and counts the request as in flight there.
    ///
    /// Waits up to the grace period if the endpoint had an upstream recently, so that a reconnecting agent loses no
    /// requests, or if this node has only just started.
    pub(crate) async fn select(&self, route: &RouteId, criteria: Criteria<'_>) -> Option<InFlight> {
        if let Some(chosen) = criteria.chosen() {
            let selected = boxed(|| self.select_chosen(route, criteria, chosen)).await;
            if self.owners.has_changed(&route.endpoint, criteria.generation) {
                return None;
            }
            if selected.is_some() || chosen.is_strict {
                return selected;
            }
        }

        let selected = self
            .pick_or_wait(
                route,
                criteria.claim(),
                || self.expects_upstream(route, criteria),
                || self.pick(route, criteria),
                || self.is_full(route, criteria) || self.owners.is_closed(&route.endpoint),
            )
            .await?;
        if self.owners.has_changed(&route.endpoint, criteria.generation) {
            return None;
        }
        Some(selected)
    }

    /// Returns whether an upstream may be about to appear, even if the endpoint has had none recently.
    fn expects_upstream(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        if !self.has_joined() || self.startup.is_active() {
            return true;
        }
        // The listener of a claim may be reconnecting, although its endpoint has had others throughout.
        criteria.claim().is_some() && self.exists(route)
    }

    /// Runs `pick` until it finds an upstream, the grace period ends or `give_up` returns true. If `always_wait`
    /// returns true, it waits even if the endpoint had no upstream recently.
    async fn pick_or_wait(
        &self,
        route: &RouteId,
        claim: Option<&ClaimedName>,
        always_wait: impl Fn() -> bool,
        pick: impl Fn() -> Option<InFlight>,
        give_up: impl Fn() -> bool,
    ) -> Option<InFlight> {
        if let Some(upstream) = pick() {
            self.recent.touch(route);
            return Some(upstream);
        }

        let may_appear = always_wait() || self.had_upstream_recently(route);
        if self.grace.is_zero() || !may_appear {
            return None;
        }
        // The box keeps the future small for the vast majority of requests, which never wait.
        Box::pin(self.wait(route, claim, pick, give_up)).await
    }

    /// Returns whether the endpoint had an upstream recently, judging by its last request or, if it was idle, by when
    /// its last listener disconnected.
    fn had_upstream_recently(&self, route: &RouteId) -> bool {
        let left_recently =
            || self.table.gone_for(&route.endpoint).is_some_and(|gone| gone < recent::RETENTION);
        self.recent.contains(route) || left_recently()
    }

    /// Reruns `pick` after each routing change during the grace period.
    async fn wait(
        &self,
        route: &RouteId,
        claim: Option<&ClaimedName>,
        pick: impl Fn() -> Option<InFlight>,
        give_up: impl Fn() -> bool,
    ) -> Option<InFlight> {
        let deadline = Instant::now() + self.grace;
        // Subscribe before picking again, so that no change in between is missed.
        let mut changes = self.subscribe();
        loop {
            if let Some(claim) = claim {
                self.refresh_claimants(route, claim).await;
            }
            if let Some(upstream) = pick() {
                self.recent.touch(route);
                return Some(upstream);
            }
            if give_up() {
                return None;
            }
            timeout_at(deadline, changes.next()).await.ok()?;
        }
    }

    fn subscribe(&self) -> RoutingChanges {
        RoutingChanges {
            local: self.registry.subscribe(),
            remote: self.table.subscribe_changes(),
            links: self.links.subscribe(),
        }
    }

    /// Returns why [`Router::select`] found no upstream. [`Failure::NoUpstream`] comes with the time since the endpoint
    /// lost its last listener, if it has none left.
    ///
    /// Listeners of another protocol are never a fallback: raw bytes would bypass all HTTP processing, or a TCP
    /// service would receive HTTP requests.
    pub(crate) fn no_upstream_reason(
        &self,
        route: &RouteId,
        attempts: &Attempts,
    ) -> (Failure, Option<Duration>) {
        let excluded = &attempts.excluded;
        let claim = attempts.claim();
        if self.has_full_tunnel(route, claim, excluded) {
            return (Failure::TunnelOverloaded, None);
        }
        if self.has_full_link(route, claim, excluded) {
            return (Failure::LinkOverloaded, None);
        }
        if !excluded.is_empty() {
            return (Failure::Unreachable, None);
        }
        if self.remote(route, claim).is_some() || self.table.is_unreachable(route) {
            return (Failure::NodeUnreachable, None);
        }
        if claim.is_some() && self.exists(route) {
            return (Failure::NoUpstream, None);
        }

        let has_other_protocol =
            RouteId::all(&route.endpoint).iter().any(|other| other != route && self.exists(other));
        if has_other_protocol {
            let failure = match route.protocol {
                Protocol::Tcp => Failure::NotTcp,
                Protocol::Http => Failure::NotHttp,
            };
            return (failure, None);
        }

        match self.gone_for(&route.endpoint) {
            Some(gone) => (Failure::NoUpstream, Some(gone)),
            None => (Failure::EndpointUnknown, None),
        }
    }

    /// Returns whether one of the route's listeners on this node checks a password.
    pub(crate) fn checks_password(&self, route: &RouteId) -> bool {
        self.registry.lookup(route).is_some_and(|all| all.iter().any(|upstream| upstream.has_basic_auth()))
    }

    /// Fails if the endpoint has listeners, but none for this protocol.
    pub(crate) fn check_protocol(&self, route: &RouteId) -> Result<(), Failure> {
        match self.no_upstream_reason(route, &Attempts::default()) {
            (failure @ (Failure::NotTcp | Failure::NotHttp), _) if !self.exists(route) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Returns whether an otherwise eligible tunnel or link is at its request limit. Requests do not wait for one to
    /// free up, because the concurrency limits in front of it ([`crate::config::LimitsConfig`]) already have a queue.
    fn is_full(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        self.has_full_tunnel(route, criteria.claim(), criteria.excluded)
            || self.has_full_link(route, criteria.claim(), criteria.excluded)
    }

    fn has_full_tunnel(&self, route: &RouteId, claim: Option<&ClaimedName>, excluded: &[Exclusion]) -> bool {
        let is_full = |target: &Target| target.is_full() && is_eligible(excluded, target, None);
        self.local(route, claim).is_some_and(|all| all.iter().any(|upstream| is_full(&upstream.target)))
    }

    /// Returns whether the path to a node with upstreams is full, or the tenant has used up its share of it.
    fn has_full_link(&self, route: &RouteId, claim: Option<&ClaimedName>, excluded: &[Exclusion]) -> bool {
        let Some(remote) = self.remote(route, claim) else { return false };
        let tenant = self.tenancy.share_of(&route.endpoint.tenant);
        remote.iter().any(|peer| match self.path_to(&peer.node, excluded) {
            Some(path) => !path.target.has_share(tenant),
            None => self
                .links
                .target(&peer.node)
                .is_some_and(|link| link.is_full() && is_eligible(excluded, &link, None)),
        })
    }

    /// Returns the time since the last listener of the endpoint, or of a wildcard that covers it, disconnected. Returns
    /// `None` if this node has seen none.
    fn gone_for(&self, endpoint: &EndpointKey) -> Option<Duration> {
        let has_wildcards = self.table.names().has_wildcards();
        let wildcards = has_wildcards.then(|| endpoint.endpoint.wildcards()).into_iter().flatten();
        let wildcards = wildcards.filter_map(|pattern| pattern.parse().ok());
        let wildcards = wildcards.map(|id| EndpointKey { tenant: endpoint.tenant.clone(), endpoint: id });
        let all = std::iter::once(endpoint.clone()).chain(wildcards);
        all.filter_map(|endpoint| self.table.gone_for(&endpoint)).min()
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

    /// Reports where there are upstreams that are neither excluded nor suspect, and that the request may go to.
    pub(crate) fn alternatives(&self, route: &RouteId, attempts: &Attempts) -> Alternatives {
        let excluded = &attempts.excluded;
        let required = attempts.preference.as_ref().and_then(|preference| preference.required());
        let available = |target: &Target| {
            is_available(excluded, target, None)
                && !target.is_suspect()
                && required.is_none_or(|key| target.kind().agent_key() == Some(key))
        };
        let is_reachable = |peer: &RemoteRoute| {
            let has_path = self.path_to(&peer.node, excluded).is_some_and(|path| {
                path.good && path.target.has_share(self.tenancy.share_of(&route.endpoint.tenant))
            });
            has_path && required.is_none_or(|key| self.is_at(&peer.node.id, route, key))
        };

        let local = self.local(route, attempts.claim());
        let remote = self.remote(route, attempts.claim());
        Alternatives {
            local: local.is_some_and(|all| all.iter().any(|upstream| available(&upstream.target))),
            remote: remote.is_some_and(|all| all.iter().any(is_reachable)),
        }
    }

    /// Returns whether a new request would find an upstream that is not suspect.
    pub(crate) fn can_serve(&self, route: &RouteId) -> bool {
        let alternatives = self.alternatives(route, &Attempts::default());
        alternatives.local || alternatives.remote
    }

    /// Returns the number of healthy upstreams on the node that `selected` leads to, or 0 if it is an agent of this
    /// node.
    pub(crate) fn remote_upstreams(&self, route: &RouteId, attempts: &Attempts, selected: &InFlight) -> u32 {
        let Kind::Node { id } = selected.target().kind() else { return 0 };
        let id = selected.through().unwrap_or(id.as_str());
        let remote = self.remote(route, attempts.claim());
        let mut peers = remote.iter().flat_map(|routes| routes.iter());
        peers.find(|peer| peer.node.id.as_str() == id).map_or(0, |peer| peer.listed.good())
    }

    /// Selects a local upstream for a relayed request.
    ///
    /// While no other node has an upstream, it waits up to the grace period like [`Router::select`]. The sending node
    /// excludes this one after a refusal, so it would miss an agent that connects here a moment later.
    pub(crate) async fn select_local(
        &self,
        route: &RouteId,
        criteria: Criteria<'_>,
        remote_retry: RemoteRetry,
    ) -> Option<InFlight> {
        let always_wait = || false;
        let pick = || self.pick_local(route, criteria, remote_retry);
        let give_up = || self.should_refuse_relayed(route, criteria);
        let selected = self.pick_or_wait(route, None, always_wait, pick, give_up).await?;
        if self.owners.has_changed(&route.endpoint, criteria.generation) {
            return None;
        }
        Some(selected)
    }

    /// Returns whether a relayed request should be refused now, instead of waiting for a local upstream.
    fn should_refuse_relayed(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        // A load balancer closes all of an agent's tunnels at once, so the other nodes' entries may be as stale as this
        // node's, and the sender may no longer have the body.
        let may_resume = || !criteria.repeatable && self.registry.disconnected.within(route, self.grace);
        if self.is_served_elsewhere(route, criteria) && !may_resume() {
            return true;
        }
        if self.is_full(route, criteria) {
            return true;
        }
        // The sender may have admitted the request for the tenant's previous owner.
        self.owners.has_changed_within(&route.endpoint, self.grace)
    }

    /// Returns whether another node has an upstream that the request may go to.
    fn is_served_elsewhere(&self, route: &RouteId, criteria: Criteria<'_>) -> bool {
        let Some(remote) = self.remote(route, criteria.claim()) else { return false };
        let required = criteria.preference.and_then(AgentPreference::required);
        required.is_none_or(|key| remote.iter().any(|peer| self.is_at(&peer.node.id, route, key)))
    }

    /// Returns a node that serves the route, if this one has no listener for it.
    pub(crate) fn moved_to(&self, route: &RouteId, claim: Option<&ClaimedName>) -> Option<NodeId> {
        if self.local(route, claim).is_some() {
            return None;
        }
        let remote = self.remote(route, claim)?;
        let healthy =
            remote.iter().filter(|peer| peer.listed.good() > 0 && self.links.good(&peer.node).is_some());
        healthy.min_by_key(|peer| peer.listed.priority).map(|peer| peer.node.id.clone())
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
