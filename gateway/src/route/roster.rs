//! The agents of other nodes, beyond those that gossip lists.
//!
//! A listing names only the healthy agents of the best priority, and none if there are more than eight. A node asks for
//! the whole roster when a plugin needs another agent, and keeps it for as long as the listing stays the same.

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

use crate::cluster::{RemoteNode, RemoteRoute};

/// A roster is not requested again sooner, however many requests name an unknown agent.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// A node that takes longer counts as having only the agents in its listing.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum rosters that a node keeps.
const MAX_ROSTERS: usize = 4096;

/// Asks a node for its agents on a route. The result is `None` if it does not respond, or is of an earlier release.
pub(crate) type FetchRoster =
    Box<dyn Fn(Arc<RemoteNode>, RouteId) -> BoxFuture<'static, Option<Vec<RosterEntry>>> + Send + Sync>;

/// One upstream of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RosterEntry {
    /// The key of its agent.
    pub(crate) key: u32,
    pub(crate) priority: u8,
    pub(crate) is_healthy: bool,
}

/// The rosters that this node has requested.
pub(crate) struct Rosters {
    fetch: FetchRoster,
    known: Mutex<HashMap<(NodeId, RouteId), Arc<Roster>>>,
}

struct Roster {
    /// The node's listing at the time of the request.
    listed: Listing,
    /// The entries and their time of arrival. Concurrent requests share one query.
    response: OnceCell<(Vec<RosterEntry>, Instant)>,
}

impl Roster {
    fn is_due(&self) -> bool {
        self.response.get().is_some_and(|(_, arrived)| arrived.elapsed() >= REFRESH_INTERVAL)
    }
}

impl Rosters {
    pub(crate) fn new(fetch: FetchRoster) -> Rosters {
        Rosters { fetch, known: Mutex::default() }
    }

    /// The upstreams of another node that its listing names, and those in its last roster that `filter` accepts.
    pub(super) fn entries(
        &self,
        peer: &RemoteRoute,
        route: &RouteId,
        filter: impl Fn(&RosterEntry) -> bool,
    ) -> Vec<RosterEntry> {
        let priority = peer.listed.priority;
        let listed = peer.listed.agents().map(|key| RosterEntry { key, priority, is_healthy: true });
        let mut entries = Vec::from_iter(listed.filter(&filter));
        if let Some(roster) = self.current(peer, route)
            && let Some((all, _)) = roster.response.get()
        {
            entries.extend(all.iter().copied().filter(&filter));
        }
        entries
    }

    /// Whether [`Rosters::refresh`] would return at once.
    pub(super) fn is_fresh(&self, peer: &RemoteRoute, route: &RouteId) -> bool {
        self.current(peer, route).is_some_and(|roster| roster.response.initialized() && !roster.is_due())
    }

    /// Requests the node's roster, unless a recent one is known.
    pub(super) async fn refresh(&self, peer: &RemoteRoute, route: &RouteId) {
        let query = || async {
            let fetched = timeout(QUERY_TIMEOUT, (self.fetch)(peer.node.clone(), route.clone())).await;
            (fetched.ok().flatten().unwrap_or_default(), Instant::now())
        };
        self.renew(peer, route).response.get_or_init(query).await;
    }

    fn current(&self, peer: &RemoteRoute, route: &RouteId) -> Option<Arc<Roster>> {
        if !is_partial(&peer.listed) {
            return None;
        }
        let known = self.known.lock();
        known
            .get(&(peer.node.id.clone(), route.clone()))
            .filter(|roster| roster.listed == peer.listed)
            .cloned()
    }

    /// The roster to wait for. It is a new one if the last is outdated.
    fn renew(&self, peer: &RemoteRoute, route: &RouteId) -> Arc<Roster> {
        let key = (peer.node.id.clone(), route.clone());
        let mut known = self.known.lock();
        if let Some(roster) = known.get(&key)
            && roster.listed == peer.listed
            && !roster.is_due()
        {
            return roster.clone();
        }
        if known.len() >= MAX_ROSTERS {
            // Each one costs only a query to restore.
            known.clear();
        }
        let roster = Arc::new(Roster { listed: peer.listed, response: OnceCell::new() });
        known.insert(key, roster.clone());
        roster
    }
}

/// Whether the node may have an agent that this listing does not name.
pub(super) fn is_partial(listed: &Listing) -> bool {
    listed.upstreams as usize > listed.agents().count()
}

/// Whether the listing leaves out even the healthy agents, because there are too many.
pub(super) fn lacks_healthy(listed: &Listing) -> bool {
    listed.good() > 0 && listed.agents().next().is_none()
}
