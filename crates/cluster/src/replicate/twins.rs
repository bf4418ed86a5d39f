//! Living nodes that have this node's own id, as two machines with one copied file. They take nothing from each other:
//! without a word, each would only lack the other's endpoints.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::time::Time;

/// How long memberlist may take a process that has ended for a member. One that is there for longer lives, and is no
/// process before this one.
const GRACE_PERIOD: Duration = Duration::from_secs(20);
/// How often a living one is told of.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct DuplicateIds {
    /// Members elsewhere with this node's id, and since when.
    since: HashMap<SocketAddr, Time>,
    /// No sooner is one told of.
    next: Time,
}

impl DuplicateIds {
    /// A member has come. `is_duplicate`: with this node's id.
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

    /// One that people are to be told of now, if there is any.
    pub(super) fn due(&mut self, now: Time) -> Option<SocketAddr> {
        let confirmed = |since: &Time| now.saturating_sub(*since) >= GRACE_PERIOD;
        let (addr, _) = self.since.iter().find(|(_, since)| confirmed(since)).filter(|_| self.next <= now)?;
        self.next = now + REPORT_INTERVAL;
        Some(*addr)
    }
}
