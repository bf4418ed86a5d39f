//! The local node's table and its change log. Each change increments the version.

use std::collections::{BTreeMap, VecDeque};

use piko_wire::RouteId;

use crate::message::{Change, Listing};

/// Changes retained for peers that fall behind. A peer further behind gets a snapshot, which is about as large.
const MAX_LOG_LEN: usize = 65_536;

/// The table that this node owns.
#[derive(Default)]
pub(crate) struct Local {
    version: u64,
    endpoints: BTreeMap<RouteId, Listing>,
    /// The sum of [`Listing::distinct`] over the endpoints.
    upstreams: u64,
    log: VecDeque<Change>,
    /// The last version sent to peers.
    flushed: u64,
}

/// The changes that a peer needs to catch up.
pub(crate) enum Missing {
    /// The missed changes, in order.
    Changes(Vec<Change>),
    /// A snapshot, because the missed changes exceed the log or outnumber the table's entries.
    Everything,
}

impl Local {
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn endpoints(&self) -> &BTreeMap<RouteId, Listing> {
        &self.endpoints
    }

    pub(crate) fn upstreams(&self) -> u64 {
        self.upstreams
    }

    /// Sets an endpoint's listing, or removes it if it has no upstreams. Returns whether it was listed before.
    pub(crate) fn set(&mut self, route: &RouteId, listed: Listing) -> bool {
        let before = if listed.upstreams == 0 {
            self.endpoints.remove(route)
        } else {
            self.endpoints.insert(route.clone(), listed)
        };
        self.upstreams += u64::from(listed.distinct());
        self.upstreams -= u64::from(before.map_or(0, Listing::distinct));
        self.record(Change { route: route.clone(), listed });
        // Release 0.3.0 has one entry for TCP and UDP, which this change would remove or mark as failing.
        if let Some(route) = route.sibling()
            && listed.good() == 0
            && let Some(&listed) = self.endpoints.get(&route)
        {
            self.record(Change { route, listed });
        }
        before.is_some()
    }

    fn record(&mut self, change: Change) {
        self.version += 1;
        // Pop first, or the log would double its capacity for one entry.
        if self.log.len() == MAX_LOG_LEN {
            self.log.pop_front();
        }
        self.log.push_back(change);
    }

    /// The changes since the last flush, and the version before them.
    pub(crate) fn flush(&mut self) -> Option<(u64, Vec<Change>)> {
        if self.flushed == self.version {
            return None;
        }
        let base = std::mem::replace(&mut self.flushed, self.version);
        // If a burst overflows the log, peers pull it after the next heartbeat.
        Some((base, self.since(base)?))
    }

    /// The changes that a peer at version `have` needs.
    pub(crate) fn missing(&self, have: u64) -> Missing {
        // With more changes than endpoints, a snapshot is smaller.
        match self.since(have).filter(|changes| changes.len() <= self.endpoints.len().max(64)) {
            Some(changes) => Missing::Changes(changes),
            None => Missing::Everything,
        }
    }

    fn since(&self, have: u64) -> Option<Vec<Change>> {
        let missing = usize::try_from(self.version.checked_sub(have)?).ok()?;
        let skip = self.log.len().checked_sub(missing)?;
        Some(self.log.iter().skip(skip).cloned().collect())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn removing_udp_keeps_tcp_listed_for_earlier_releases() {
        let mut local = Local::default();
        let listed = Listing { upstreams: 1, ..Listing::default() };
        let [tcp, udp] = ["tcp:dns", "udp:dns"].map(|route| route.parse::<RouteId>().unwrap());
        local.set(&tcp, listed);
        local.set(&udp, listed);
        local.set(&udp, Listing::default());
        assert_eq!(local.flush().unwrap().1.last(), Some(&Change { route: tcp, listed }));
    }
}
