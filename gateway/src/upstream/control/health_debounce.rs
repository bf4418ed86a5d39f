//! The debouncing of agents' health reports, to at most one change per listener per second.
//!
//! Each change is logged and gossiped to every node, so a flapping agent could otherwise flood both.

use std::collections::{HashMap, VecDeque};
use std::future::pending;
use std::time::Duration;

use tokio::time::Instant;

use crate::upstream::timer::sleep;

/// The minimum time between health changes of a listener. Real probes are slower than this.
const HOLD_TIME: Duration = Duration::from_secs(1);

/// The debouncer for the health reports of one tunnel.
#[derive(Default)]
pub(super) struct HealthDebouncer {
    /// The listeners in their hold time, each with its latest deferred report if there is one.
    deferred: HashMap<u64, Option<bool>>,
    /// The end of each hold time, earliest first.
    deadlines: VecDeque<(Instant, u64)>,
}

impl HealthDebouncer {
    /// Defers a report if the listener is in its hold time; [`HealthDebouncer::next`] later yields the latest one.
    /// Returns `false` if the report should be applied immediately.
    pub(super) fn defer(&mut self, listener: u64, healthy: bool) -> bool {
        let Some(latest) = self.deferred.get_mut(&listener) else { return false };
        *latest = Some(healthy);
        true
    }

    /// Starts the hold time after a listener's health has changed.
    pub(super) fn changed(&mut self, listener: u64, now: Instant) {
        self.deferred.insert(listener, None);
        self.deadlines.push_back((now + HOLD_TIME, listener));
    }

    /// Discards the deferred report of a removed listener, whose ID may be reused.
    pub(super) fn forget(&mut self, listener: u64) {
        if let Some(latest) = self.deferred.get_mut(&listener) {
            *latest = None;
        }
    }

    /// Waits until a deferred report is due, and returns the listener's ID and whether it is healthy. It is cancel
    /// safe.
    pub(super) async fn next(&mut self) -> (u64, bool) {
        while let Some((until, listener)) = self.deadlines.front().copied() {
            sleep(until.duration_since(Instant::now())).await;
            self.deadlines.pop_front();
            if let Some(Some(healthy)) = self.deferred.remove(&listener) {
                return (listener, healthy);
            }
        }
        pending().await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn latest_report_applies_once_per_second() {
        let mut reports = HealthDebouncer::default();
        let start = Instant::now();
        assert!(!reports.defer(1, false), "the first report applies immediately");
        reports.changed(1, start);
        for n in 0..1000 {
            assert!(reports.defer(1, n % 2 == 0));
        }
        assert!(!reports.defer(2, false), "listeners are independent");
        assert_eq!(reports.next().await, (1, false));
        assert_eq!(start.elapsed(), HOLD_TIME);
        assert!(!reports.defer(1, true), "the last one changed nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn removing_a_listener_discards_its_report() {
        let mut reports = HealthDebouncer::default();
        reports.changed(1, Instant::now());
        assert!(reports.defer(1, false));
        reports.forget(1);
        assert!(timeout(10 * HOLD_TIME, reports.next()).await.is_err());
        assert!(reports.deferred.is_empty() && reports.deadlines.is_empty());
    }
}
