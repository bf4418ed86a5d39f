//! Finds an upstream for a request, at once or a moment later, or says why there is none.

pub(crate) mod affinity;
pub(crate) mod dispatch;
pub(crate) mod explain;
mod in_flight;
pub(crate) mod lane;
mod links;
pub(crate) mod outlier;
mod p2c;
mod pick;
mod recent;
pub(crate) mod registry;
mod remote_retry;
mod resolve;
pub(crate) mod retry;
pub(crate) mod state;
pub(crate) mod target;
pub(crate) mod upstream;
mod weight;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use piko_cluster::Load;
use piko_wire::{EndpointKey, NodeId, Protocol, RouteKey, TenantId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::cluster::{RemoteNode, Table};
use crate::error::Failure;
use affinity::{Key, Rings};
pub(crate) use in_flight::{Exclusion, InFlight};
pub(crate) use links::Entry;
pub(crate) use links::Links;
use outlier::OutlierConfig;
use recent::Recent;
pub(crate) use registry::Registry;
pub(crate) use registry::view::UpstreamView;
pub(crate) use remote_retry::{MAX_RETRY_BUFFER, RemoteRetry};
use resolve::Liveness;
pub(crate) use resolve::{Destination, RequestedName};
pub(crate) use target::{Kind, Target};

/// Finds upstreams. One a node, shared by the proxy port and the peer port.
pub(crate) struct Router {
    registry: Arc<Registry>,
    table: Arc<Table>,
    links: Arc<Links>,
    recent: Recent,
    rings: Rings,
    grace: Duration,
    /// Other nodes' tables are here, or are not waited for any more: what is not in them is not there.
    has_joined: AtomicBool,
}

/// What routing has to know of a request, besides where it goes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Criteria<'a> {
    /// Ways that are not taken again.
    pub excluded: &'a [Exclusion],
    /// Its service may do it twice, and all of it is at hand: it may find out whether an upstream that was set
    /// aside works again, and go elsewhere if not.
    pub repeatable: bool,
    /// What its client is known again by, where all its requests go to one agent for as long as that is there: the
    /// endpoint asks for it, or a login of the client's connection has begun, which is known to one service alone.
    pub key: Option<Key>,
}

impl Criteria<'_> {
    /// An upstream of this node, or a link, that takes requests and was not tried.
    fn is_available(&self, target: &Target) -> bool {
        is_available(self.excluded, target, None)
    }
}

/// Where else a request could go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Alternatives {
    /// To an agent of this node.
    pub local: bool,
    /// To an agent of another node, over a good link.
    pub remote: bool,
}

impl Router {
    /// `grace`: how long a request waits for an endpoint that has just lost its last upstream.
    pub(crate) fn new(
        registry: Arc<Registry>,
        table: Arc<Table>,
        links: Arc<Links>,
        grace: Duration,
    ) -> Self {
        let (recent, rings, has_joined) = (Recent::default(), Rings::default(), AtomicBool::new(false));
        Router { registry, table, links, recent, rings, grace, has_joined }
    }

    /// The node has joined, and so knows where the endpoints are.
    pub(crate) fn joined(&self) {
        self.has_joined.store(true, Relaxed);
    }

    /// Which listener a request means, of one protocol or the other. Without one, what it would be called.
    ///
    /// # Errors
    /// A host that names nothing, or what cannot be an endpoint.
    pub(crate) fn resolve(
        &self,
        tenant: &Option<TenantId>,
        requested: &RequestedName<'_>,
    ) -> Result<Destination, Failure> {
        let liveness = |key: &EndpointKey| {
            let routes = [Protocol::Http, Protocol::Tcp].map(|protocol| key.by(protocol));
            let exists = |route| self.registry.lookup(route).is_some() || self.table.remote(route).is_some();
            match () {
                () if routes.iter().any(exists) => Liveness::Live,
                () if routes.iter().any(|route| self.had_upstream_recently(route)) => Liveness::Recent,
                () => Liveness::Absent,
            }
        };
        resolve::resolve(self.table.names(), &liveness, tenant, requested)
    }

    /// An upstream of the endpoint that speaks the protocol and was not tried; the request counts as in flight there.
    /// Waits up to the grace where the endpoint had one a moment ago, so that an agent that reconnects loses no
    /// request; and where this node has just started and does not know yet what others have.
    pub(crate) async fn select(&self, route: &RouteKey, criteria: Criteria<'_>) -> Option<InFlight> {
        let has_joined = self.has_joined.load(Relaxed);
        self.pick_or_wait(route, !has_joined, || self.pick(route, criteria), || self.is_full(route, criteria.excluded)).await
    }

    /// What `pick` finds, now or within the grace; nothing any more once it is `give_up`. `anyway`: it waits even if the
    /// endpoint had no upstream a moment ago.
    async fn pick_or_wait(
        &self,
        route: &RouteKey,
        always_wait: bool,
        pick: impl Fn() -> Option<InFlight>,
        give_up: impl Fn() -> bool,
    ) -> Option<InFlight> {
        if let Some(upstream) = pick() {
            self.recent.touch(route);
            return Some(upstream);
        }
        let may_appear = always_wait || self.had_upstream_recently(route);
        if self.grace.is_zero() || !may_appear {
            return None;
        }
        // Boxed: requests that find an upstream at once, which are nearly all, have no room for waiting.
        Box::pin(self.wait(route, pick, give_up)).await
    }

    /// Had the endpoint an upstream a moment ago? Known from its last request, or, if nobody has asked for long, from
    /// when its last listener left.
    fn had_upstream_recently(&self, route: &RouteKey) -> bool {
        let left_recently = || self.table.gone_for(&route.endpoint).is_some_and(|gone| gone < recent::RETENTION);
        self.recent.contains(route) || left_recently()
    }

    /// What `pick` finds within the grace.
    async fn wait(
        &self,
        route: &RouteKey,
        pick: impl Fn() -> Option<InFlight>,
        give_up: impl Fn() -> bool,
    ) -> Option<InFlight> {
        let deadline = Instant::now() + self.grace;
        // Before looking again: a change between the two would be slept through.
        let mut local = self.registry.subscribe();
        let mut remote = self.table.subscribe_changes();
        let mut links = self.links.subscribe();
        loop {
            if let Some(upstream) = pick() {
                self.recent.touch(route);
                return Some(upstream);
            }
            if give_up() {
                return None;
            }
            let changed = async {
                tokio::select! {
                    () = changed(&mut local) => {}
                    () = changed(&mut remote) => {}
                    () = changed(&mut links) => {}
                }
            };
            timeout_at(deadline, changed).await.ok()?;
        }
    }

    /// Why [`Router::select`] found none. An endpoint that has listeners of the other protocol only is asked for
    /// what it does not have: it would get bytes past all that is done to requests, or requests as bytes. With
    /// [`Failure::NoUpstream`] comes for how long there has been none.
    pub(crate) fn no_upstream_reason(
        &self,
        route: &RouteKey,
        excluded: &[Exclusion],
    ) -> (Failure, Option<Duration>) {
        let other = route.other_protocol();
        let has_other = || self.registry.lookup(&other).is_some() || self.table.remote(&other).is_some();
        let failure = match route.protocol {
            _ if self.is_full(route, excluded) => Failure::TunnelOverloaded,
            _ if !excluded.is_empty() => Failure::Unreachable,
            _ if self.table.remote(route).is_some() || self.table.is_unreachable(route) => {
                Failure::NodeUnreachable
            }
            _ if !has_other() => match self.gone_for(&route.endpoint) {
                Some(gone) => return (Failure::NoUpstream, Some(gone)),
                None => Failure::EndpointUnknown,
            },
            Protocol::Tcp => Failure::NotTcp,
            Protocol::Http => Failure::NotHttp,
        };
        (failure, None)
    }

    /// Are there upstreams that would take a request, had their tunnels, or the links to their nodes, not as many as they
    /// may have? Nobody waits for one to be free: the places before it ([`crate::config::LimitsConfig`]) have a queue.
    fn is_full(&self, route: &RouteKey, excluded: &[Exclusion]) -> bool {
        let full = |target: &Target| target.is_full() && is_eligible(excluded, target, None);
        let local = self.registry.lookup(route);
        let mut local = local.iter().flat_map(|all| all.iter());
        let remote = self.table.remote(route);
        let mut remote = remote.iter().flat_map(|routes| routes.iter());
        local.any(|upstream| full(&upstream.target))
            || remote.any(|peer| self.links.target(&peer.node).is_some_and(|link| full(&link)))
    }

    /// How long ago the last listener of an endpoint left, or of a wildcard that it is below. Returns `None` if this
    /// node has seen none.
    fn gone_for(&self, endpoint: &EndpointKey) -> Option<Duration> {
        let has_wildcards = self.table.names().has_wildcards();
        let wildcards = has_wildcards.then(|| endpoint.endpoint.wildcards()).into_iter().flatten();
        let wildcards = wildcards.filter_map(|pattern| pattern.parse().ok());
        let wildcards = wildcards.map(|id| EndpointKey { tenant: endpoint.tenant.clone(), endpoint: id });
        let all = std::iter::once(endpoint.clone()).chain(wildcards);
        all.filter_map(|endpoint| self.table.gone_for(&endpoint)).min()
    }

    /// When an upstream of this node is set aside, and for how long.
    pub(crate) fn rules(&self) -> arc_swap::Guard<Arc<OutlierConfig>> {
        self.registry.rules()
    }

    /// Other ones, from now on.
    pub(crate) fn set_rules(&self, rules: OutlierConfig) {
        self.registry.set_rules(rules);
    }

    /// Where there are upstreams that were not tried, and are not doubted.
    pub(crate) fn alternatives(&self, route: &RouteKey, excluded: &[Exclusion]) -> Alternatives {
        let available = |target: &Target| is_available(excluded, target, None) && !target.is_suspect();
        let local = self.registry.lookup(route);
        let mut local = local.iter().flat_map(|all| all.iter());
        let remote = self.table.remote(route);
        let mut remote = remote.iter().flat_map(|routes| routes.iter());
        Alternatives {
            local: local.any(|upstream| available(&upstream.target)),
            remote: remote.any(|peer| self.path_to(&peer.node, excluded).is_some_and(|path| path.good)),
        }
    }

    /// An upstream of this node for the endpoint, for requests that already made their hop. While no other node has
    /// one, it waits up to the grace as [`Router::select`] does: to the node that asks this one is a way that it has
    /// tried, so it would not come back for an agent that connects here a moment later.
    pub(crate) async fn select_local(
        &self,
        route: &RouteKey,
        criteria: Criteria<'_>,
        remote_retry: RemoteRetry,
    ) -> Option<InFlight> {
        let give_up = || self.table.remote(route).is_some() || self.is_full(route, criteria.excluded);
        self.pick_or_wait(route, false, || self.pick_local(route, criteria, remote_retry), give_up).await
    }

    /// The link to a node, for a stream that another node wants passed on to it.
    pub(crate) fn link(&self, node: &NodeId) -> Option<InFlight> {
        let (target, _) =
            self.links.by_id(node).filter(|(target, good)| *good && is_available(&[], target, None))?;
        Some(InFlight::remote(target, Load::default(), None))
    }
}

/// Does the target take one more request, and was it not tried that way?
fn is_available(excluded: &[Exclusion], target: &Target, through: Option<&RemoteNode>) -> bool {
    !target.is_full() && is_eligible(excluded, target, through)
}

/// The same, be it full or not.
fn is_eligible(excluded: &[Exclusion], target: &Target, through: Option<&RemoteNode>) -> bool {
    target.accepts() && !excluded.iter().any(|exclusion| exclusion.matches(target.id(), through.map(|node| &node.id)))
}

/// Waits for a change; for ever if there can be none any more.
async fn changed(watch: &mut watch::Receiver<u64>) {
    if watch.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
