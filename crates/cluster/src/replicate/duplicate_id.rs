//! Detection of live nodes that share the local node's ID, as after copying a configuration file. Such nodes ignore
//! each other, so without a warning each would silently lack the other's endpoints.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::time::Time;

/// How long memberlist may still list a process that has exited. A member listed for longer is a live duplicate, not
/// this node's predecessor.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// Interval between reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct DuplicateIds {
    /// Members with the local node's ID, and when each appeared.
    since: HashMap<SocketAddr, Time>,
    /// Earliest time of the next report.
    next: Time,
}

impl DuplicateIds {
    /// Records that a member is up. `is_duplicate`: it has the local node's ID.
    pub(super) fn up(&mut self, addr: SocketAddr, is_duplicate: bool, now: Time) {
        if is_duplicate {
            self.since.entry(addr).or_insert(now);
        } else {
            self.since.remove(&addr);
        }
    }

    pub(super) fn down(&mut self, addr: SocketAddr) {
        self.since.remove(&addr);
    }

    /// A duplicate to report now, if any.
    pub(super) fn due(&mut self, now: Time) -> Option<SocketAddr> {
        let confirmed = |since: &Time| now.saturating_sub(*since) >= GRACE_PERIOD;
        let (addr, _) = self.since.iter().find(|(_, since)| confirmed(since))?;
        if now < self.next {
            return None;
        }
        self.next = now + REPORT_INTERVAL;
        Some(*addr)
    }
}
