//! The rate limit on new orders.

use serde::{Deserialize, Serialize};

/// The period of `proxy.acme.max_orders`, in milliseconds.
const PERIOD: i64 = 3 * 3600 * 1000;
/// Orders that may start at once, and the milliseconds between further ones.
const BURST: i64 = 10;
const SPACING: i64 = 1000;

/// Two token buckets, each as the time in Unix milliseconds at which it is full again. Let's Encrypt counts the same way.
#[derive(Default, Clone, Serialize, Deserialize)]
pub(super) struct Pace {
    sustained: i64,
    burst: i64,
}

impl Pace {
    /// The tokens of this node's share of `max_orders` that are used, and their number.
    pub(super) fn budget(&self, max_orders: u32, nodes: usize, now_seconds: i64) -> (usize, usize) {
        if max_orders == 0 {
            return (0, usize::MAX);
        }
        let cost = (PERIOD * i64::try_from(nodes).unwrap_or(1) / i64::from(max_orders)).clamp(1, PERIOD);
        let free = (PERIOD - (self.sustained - now_seconds * 1000).clamp(0, PERIOD)) / cost;
        ((PERIOD / cost - free) as usize, (PERIOD / cost) as usize)
    }

    /// Takes a token if there is one. Each of the cluster's `nodes` has an equal share of `max_orders`.
    pub(super) fn try_acquire(&mut self, max_orders: u32, nodes: usize, now_seconds: i64) -> bool {
        if max_orders == 0 {
            return true;
        }
        let now = now_seconds * 1000;
        let nodes = i64::try_from(nodes).unwrap_or(1);
        let cost = PERIOD * nodes / i64::from(max_orders);
        // The upper bounds only matter after the clock was set back.
        let sustained = self.sustained.clamp(now, now + PERIOD.max(cost));
        let burst = self.burst.clamp(now, now + BURST * SPACING);
        let has_token =
            sustained + cost.min(PERIOD) <= now + PERIOD && burst + SPACING <= now + BURST * SPACING;
        *self = match has_token {
            true => Pace { sustained: sustained + cost, burst: burst + SPACING },
            false => Pace { sustained, burst },
        };
        has_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders(max_orders: u32, nodes: usize, seconds: i64) -> usize {
        let mut pace = Pace::default();
        let mut granted = 0;
        for second in 0..=seconds {
            for _ in 0..50 {
                if pace.try_acquire(max_orders, nodes, 1_800_000_000 + second) {
                    granted += 1;
                }
            }
        }
        granted
    }

    #[test]
    fn orders_stay_within_both_buckets() {
        assert_eq!([orders(300, 1, 0), orders(300, 1, 10), orders(0, 1, 0)], [10, 20, 50]);
        assert_eq!(orders(300, 1, 3600), 300 + 100);
        assert_eq!(orders(300, 4, 3600), (300 + 100) / 4);
        assert_eq!(orders(1, 3, 3 * 3 * 3600), 2);
    }
}
