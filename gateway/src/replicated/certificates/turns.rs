//! The tenants' turns at ordering, and their shares of `proxy.acme.max_orders`.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

use piko_policy::share::{Holdings, Tenant, has_room};
use serde::{Deserialize, Serialize};

/// Far more orders than an authority allows within the period of `max_orders`.
const MAX_REMEMBERED: usize = 10_000;

/// The tenants of this node's latest orders, oldest first.
#[derive(Default, Clone, Serialize, Deserialize)]
pub(super) struct Turns(VecDeque<Tenant>);

impl Turns {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps as many orders as can count against a budget of `max`.
    pub(super) fn record(&mut self, tenant: Tenant, max: usize) {
        self.0.push_back(tenant);
        self.0.drain(..self.0.len().saturating_sub(max.min(MAX_REMEMBERED)));
    }

    /// Sorts names by their class. Within one, each tenant gets one name per round, and the last to be served goes last.
    pub(super) fn sort<N, C: Copy + Ord + Hash>(&self, names: &mut [(C, Tenant, N)]) {
        let served: HashMap<_, _> = self.0.iter().zip(1_usize..).collect();
        let mut rounds = HashMap::<C, Holdings>::new();
        names.sort_by_cached_key(|(class, tenant, _)| {
            let round = rounds.entry(*class).or_default();
            round.add(tenant, 1);
            (*class, round.of(tenant), served.get(tenant).copied())
        });
    }

    /// Whether a tenant may order, while the latest `used` orders count against a budget of `max`.
    pub(super) fn has_share(&self, tenant: &Tenant, (used, max): (usize, usize)) -> bool {
        used < max && has_room(self.0.iter().rev().take(used).filter(|own| *own == tenant).count(), used, max)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use serde_json::json;

    use super::super::orders::Saved;
    use super::*;

    #[test]
    fn a_tenant_with_many_names_leaves_turns_and_orders_to_the_others() {
        let mut turns = Turns::default();
        let tenant = |name: &str| name[..1].parse().ok();
        let mut used = 0;
        while turns.has_share(&tenant("a"), (used, 300)) {
            turns.record(tenant("a"), 300);
            used += 1;
        }
        assert!(used == 266 && turns.has_share(&tenant("b"), (used, 300)));
        let saved: Saved = serde_json::from_value(json!({ "turns": turns })).unwrap();
        assert!(!saved.turns.has_share(&tenant("a"), (used, 300)), "the share outlasts a restart");

        let mut names =
            ["a1", "a2", "a3", "a-renewal", "b1", "b2"].map(|name| (name.len() == 2, tenant(name), name));
        turns.sort(&mut names);
        assert_eq!(names.map(|(.., name)| name), ["a-renewal", "b1", "a1", "b2", "a2", "a3"]);
    }
}
