//! Suppression of brief outages, such as an agent's move to another node.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use piko_cluster::Transition;
use piko_wire::EndpointKey;
use tokio::time::Instant;

/// How long an endpoint must have no upstream to count as offline. It covers a reconnect and a lost gossip packet.
pub(super) const OFFLINE_DELAY: Duration = Duration::from_secs(3);

/// Capacity that is kept after an outage. A lost node may take a million endpoints with it.
const IDLE_CAPACITY: usize = 1024;

/// Holds only the endpoints that went offline within the last [`OFFLINE_DELAY`].
#[derive(Default)]
pub(super) struct Debounce {
    /// The deadline of each endpoint that is still offline.
    deadlines: HashMap<EndpointKey, Instant>,
    /// By deadline. An entry is obsolete unless `deadlines` agrees.
    queue: VecDeque<(Instant, Transition)>,
}

impl Debounce {
    /// Returns the transition if it is to be reported at once.
    pub(super) fn push(&mut self, transition: Transition, now: Instant) -> Option<Transition> {
        if transition.online {
            return self.deadlines.remove(&transition.endpoint).is_none().then_some(transition);
        }
        self.deadlines.insert(transition.endpoint.clone(), now + OFFLINE_DELAY);
        self.queue.push_back((now + OFFLINE_DELAY, transition));
        None
    }

    /// Returns the next endpoint that has stayed offline until its deadline.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Transition> {
        while self.queue.front().is_some_and(|(deadline, _)| *deadline <= now) {
            let (deadline, transition) = self.queue.pop_front()?;
            if self.deadlines.get(&transition.endpoint) == Some(&deadline) {
                self.deadlines.remove(&transition.endpoint);
                return Some(transition);
            }
        }
        if self.queue.len() < IDLE_CAPACITY / 2 {
            self.queue.shrink_to(IDLE_CAPACITY);
            self.deadlines.shrink_to(IDLE_CAPACITY);
        }
        None
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_outage_is_reported() {
        let shop = |online| Transition { endpoint: "shop".parse().unwrap(), online, epoch: 1, version: 1 };
        let mut debounce = Debounce::default();
        let start = Instant::now();
        let at = |secs| start + Duration::from_secs(secs);
        assert_eq!(debounce.push(shop(true), at(0)), Some(shop(true)));
        assert_eq!(debounce.push(shop(false), at(0)), None);
        assert_eq!(debounce.push(shop(true), at(1)), None, "it was never reported offline");
        assert_eq!(debounce.push(shop(false), at(2)), None);
        assert_eq!(debounce.pop(at(4)), None, "the second outage has its own deadline");
        assert_eq!((debounce.pop(at(5)), debounce.pop(at(5))), (Some(shop(false)), None));
        assert_eq!(debounce.push(shop(true), at(6)), Some(shop(true)));
    }

    #[test]
    fn memory_is_released_after_a_large_outage() {
        let mut debounce = Debounce::default();
        let start = Instant::now();
        for n in 0..10 * IDLE_CAPACITY {
            let endpoint = format!("e{n}").parse().unwrap();
            debounce.push(Transition { endpoint, online: false, epoch: 1, version: 1 }, start);
        }
        assert_eq!(std::iter::from_fn(|| debounce.pop(start + OFFLINE_DELAY)).count(), 10 * IDLE_CAPACITY);
        assert!(debounce.queue.capacity().max(debounce.deadlines.capacity()) <= 2 * IDLE_CAPACITY);
    }
}
