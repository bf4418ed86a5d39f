//! Endpoints that lost their listeners, and when. This distinguishes an agent outage from a client using an unknown
//! name.

use std::collections::HashMap;

use piko_wire::EndpointKey;

use crate::time::Time;

/// Maximum entries across all tables: about 10 MiB with typical names, and enough for a day of preview deployments. At
/// the limit, the older half is evicted and then counts as never seen.
const MAX_GONE: usize = 65_536;

/// The time each endpoint was last removed from a table. Entries stay even if the endpoint has listeners again or
/// elsewhere, since only unroutable endpoints are looked up.
#[derive(Debug, Default)]
pub(crate) struct LostEndpoints {
    at: HashMap<EndpointKey, Time>,
}

impl LostEndpoints {
    /// Records that a table lost the endpoint.
    pub(crate) fn lost(&mut self, endpoint: &EndpointKey, now: Time) {
        if let Some(at) = self.at.get_mut(endpoint) {
            *at = now;
            return;
        }
        if self.at.len() >= MAX_GONE {
            self.evict();
        }
        self.at.insert(endpoint.clone(), now);
    }

    /// When the endpoint was last lost. Returns `None` if there is no record of it.
    pub(crate) fn since(&self, endpoint: &EndpointKey) -> Option<Time> {
        self.at.get(endpoint).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&EndpointKey, &Time)> {
        self.at.iter()
    }

    fn evict(&mut self) {
        let mut times: Vec<Time> = self.at.values().copied().collect();
        let middle = times.len() / 2;
        let (_, median, _) = times.select_nth_unstable(middle);
        let median = *median;
        // Evict the median too, or nothing would be evicted when all times are equal.
        self.at.retain(|_, at| *at > median);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn keeps_latest_loss_in_bounded_memory() {
        let key = |n: usize| format!("name-{n}").parse::<EndpointKey>().unwrap();
        let at = |n: usize| Duration::from_secs(n as u64);
        let mut gone = LostEndpoints::default();
        assert_eq!(gone.since(&key(0)), None);
        gone.lost(&key(0), at(1));
        gone.lost(&key(0), at(5));
        assert_eq!(gone.since(&key(0)), Some(at(5)));
        for n in 0..3 * MAX_GONE {
            gone.lost(&key(n), at(n));
            assert!(gone.at.len() <= MAX_GONE);
        }
        assert_eq!(gone.since(&key(0)), None, "the oldest was evicted");
        assert_eq!(gone.since(&key(3 * MAX_GONE - 1)), Some(at(3 * MAX_GONE - 1)));
    }

    /// A node loses all its endpoints at the same instant, so there is no older half.
    #[test]
    fn simultaneous_losses_are_bounded() {
        let mut gone = LostEndpoints::default();
        for n in 0..=MAX_GONE {
            gone.lost(&format!("name-{n}").parse().unwrap(), Duration::ZERO);
        }
        assert!(gone.at.len() <= MAX_GONE);
        assert!(gone.since(&format!("name-{MAX_GONE}").parse().unwrap()).is_some());
    }
}
