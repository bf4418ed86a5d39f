//! The agents of other nodes, beyond those that gossip lists.
//!
//! A listing names only the healthy agents of the best priority, and none if there are more than eight. A node queries
//! the whole roster when a plugin needs another agent, and keeps it for as long as the listing stays the same. It also
//! queries and keeps the upstreams that may serve a claimed host or port.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use piko_cluster::Listing;
use piko_wire::{NodeId, RouteId};
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use crate::cluster::{MAX_AGENTS, RemoteNode, RemoteRoute};
use crate::names::Resource;

/// The minimum time between two queries for a roster, however many requests name an unknown agent.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a query. A node that takes longer counts as having only the agents in its listing.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of rosters that a node keeps.
const MAX_ROSTERS: usize = 4096;

/// A function that queries a node for its agents on a route. The result is `None` if the node does not respond, or runs
/// a release without this query.
pub(crate) type FetchRoster =
    Box<dyn Fn(Arc<RemoteNode>, RosterQuery) -> BoxFuture<'static, Option<Vec<RosterEntry>>> + Send + Sync>;

/// A query for some of a node's upstreams.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct RosterQuery {
    pub(crate) route: RouteId,
    /// Only the upstreams that may serve this host or port are wanted.
    pub(crate) claim: Option<Resource>,
}

impl RosterQuery {
    pub(super) fn all(route: &RouteId) -> RosterQuery {
        RosterQuery { route: route.clone(), claim: None }
    }
}

/// One upstream of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RosterEntry {
    /// The key of the upstream's agent.
    pub(crate) key: u32,
    pub(crate) priority: u8,
    pub(crate) is_healthy: bool,
}

/// The rosters that this node has requested.
pub(crate) struct Rosters {
    fetch: FetchRoster,
    known: Mutex<HashMap<(NodeId, RosterQuery), Arc<Roster>>>,
}

struct Roster {
    /// The node's listing at the time of the request.
    listed: Listing,
    /// The entries, unless the query failed, and their time of arrival. Concurrent requests share one query.
    response: OnceCell<(Option<Arc<[RosterEntry]>>, Instant)>,
    /// The entries of the roster that this one renews. They stay in use until the response arrives.
    previous: Option<Arc<[RosterEntry]>>,
}

impl Roster {
    fn entries(&self) -> Option<Arc<[RosterEntry]>> {
        self.response.get().map_or(&self.previous, |(entries, _)| entries).clone()
    }

    fn is_due(&self) -> bool {
        self.response.get().is_some_and(|(_, arrived)| arrived.elapsed() >= REFRESH_INTERVAL)
    }
}

impl Rosters {
    pub(crate) fn new(fetch: FetchRoster) -> Rosters {
        Rosters { fetch, known: Mutex::default() }
    }

    /// Returns the upstreams of another node that `filter` accepts, from its listing and from its last roster. An
    /// upstream may appear twice.
    pub(super) fn entries(
        &self,
        peer: &RemoteRoute,
        route: &RouteId,
        filter: impl Fn(&RosterEntry) -> bool,
    ) -> Vec<RosterEntry> {
        let priority = peer.listed.priority;
        let listed = peer.listed.agents().map(|key| RosterEntry { key, priority, is_healthy: true });
        let mut entries = Vec::from_iter(listed.filter(&filter));
        if is_partial(&peer.listed)
            && let Some(all) = self.response(peer, &RosterQuery::all(route))
        {
            entries.extend(all.iter().copied().filter(&filter));
        }
        entries
    }

    /// Returns the node's last response to the query, if its listing has not changed since.
    pub(super) fn response(&self, peer: &RemoteRoute, query: &RosterQuery) -> Option<Arc<[RosterEntry]>> {
        self.current(peer, query)?.entries()
    }

    /// Returns whether [`Rosters::refresh`] would return at once.
    pub(super) fn is_fresh(&self, peer: &RemoteRoute, query: &RosterQuery) -> bool {
        self.current(peer, query).is_some_and(|roster| roster.response.initialized() && !roster.is_due())
    }

    /// Requests the node's roster, unless a recent one is known.
    pub(super) async fn refresh(&self, peer: &RemoteRoute, query: &RosterQuery) {
        let fetch = || async {
            let fetched = timeout(QUERY_TIMEOUT, (self.fetch)(peer.node.clone(), query.clone())).await;
            (fetched.ok().flatten().map(Arc::from), Instant::now())
        };
        self.renew(peer, query).response.get_or_init(fetch).await;
    }

    /// Returns the roster that was requested for the node's current listing, if there is one.
    fn current(&self, peer: &RemoteRoute, query: &RosterQuery) -> Option<Arc<Roster>> {
        let known = self.known.lock();
        let roster = known.get(&(peer.node.id.clone(), query.clone()))?;
        if roster.listed == peer.listed { Some(roster.clone()) } else { None }
    }

    /// Returns the roster to wait for, which is a new one if the last is outdated.
    fn renew(&self, peer: &RemoteRoute, query: &RosterQuery) -> Arc<Roster> {
        let key = (peer.node.id.clone(), query.clone());
        let mut known = self.known.lock();
        let mut previous = None;
        if let Some(roster) = known.get(&key)
            && roster.listed == peer.listed
        {
            if !roster.is_due() {
                return roster.clone();
            }
            previous = roster.entries();
        }

        if known.len() >= MAX_ROSTERS {
            // Clearing all rosters is cheap, since each costs only a query to restore.
            known.clear();
        }
        let roster = Arc::new(Roster { listed: peer.listed, response: OnceCell::new(), previous });
        known.insert(key, roster.clone());
        roster
    }
}

/// Returns the listing of a node with these upstreams.
pub(super) fn summarize(all: &[RosterEntry]) -> Listing {
    let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let healthy = || all.iter().filter(|entry| entry.is_healthy);
    let lowest = healthy().map(|entry| entry.priority).min();
    let priority = lowest.or_else(|| all.iter().map(|entry| entry.priority).min()).unwrap_or_default();

    let mut keys =
        Vec::from_iter(healthy().filter(|entry| entry.priority == priority).map(|entry| entry.key));
    keys.sort_unstable();
    keys.dedup();
    let mut agents = [0; MAX_AGENTS];
    if keys.len() <= MAX_AGENTS {
        agents[..keys.len()].copy_from_slice(&keys);
    }

    let out = count(all.len() - healthy().count());
    Listing { upstreams: count(all.len()), out, agents, priority, duplicates: 0 }
}

/// Returns whether the node may have an agent that this listing does not name.
pub(super) fn is_partial(listed: &Listing) -> bool {
    listed.upstreams as usize > listed.agents().count()
}

/// Returns whether the listing leaves out even the healthy agents, because there are too many.
pub(super) fn lacks_healthy(listed: &Listing) -> bool {
    listed.good() > 0 && listed.agents().next().is_none()
}
