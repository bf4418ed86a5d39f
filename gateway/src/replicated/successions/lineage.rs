//! The rule for whether a node's entry of a tenant is that of a former owner of the ID.
//!
//! An entry does not say who its owner is, and nodes may differ on purpose. But a node that applies a deletion and then
//! another entry has seen a succession. Entries are compared by fingerprint, and times are in Unix milliseconds.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use piko_wire::{NodeId, TenantId};
use serde::{Deserialize, Serialize};

/// Fingerprints per list.
const MAX_ENTRIES: usize = 8;
/// Above this number of deleted IDs, or of successions, the oldest are forgotten.
const MAX_RECORDS: usize = 10_000;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Lineages {
    local: BTreeMap<TenantId, Owner>,
    pub(super) shared: BTreeMap<TenantId, Succession>,
    /// What [`Lineages::held`] last was on each node that has a successor.
    pub(super) held_by: BTreeMap<NodeId, BTreeSet<TenantId>>,
}

/// The last owner of an ID on this node.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Owner {
    entry: u64,
    earlier: Vec<u64>,
    /// When this node applied `entry`.
    since: u64,
    /// Of `entry` in the store.
    revision: Option<u64>,
    deleted_at: Option<u64>,
}

/// The latest change of an ID's owner. Of two records, the greater wins.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Succession {
    version: u64,
    pub(super) deleted_at: u64,
    current: Vec<u64>,
    former: Vec<u64>,
}

impl Succession {
    fn outdates(&self, owner: &Owner) -> bool {
        !self.current.contains(&owner.entry)
            && (self.former.contains(&owner.entry) || owner.since < self.deleted_at)
    }
}

impl Lineages {
    /// Records the deletions of a new snapshot. `is_lost` also gets the revision of the last entry.
    pub(super) fn delete(&mut self, is_lost: impl Fn(&TenantId, Option<u64>) -> bool, now: u64) {
        for (_, owner) in self.local.iter_mut().filter(|(id, owner)| is_lost(id, owner.revision)) {
            owner.deleted_at.get_or_insert(now);
        }
        forget_oldest(&mut self.local, |owner| owner.deleted_at);
        forget_oldest(&mut self.shared, |succession| Some(succession.version));
    }

    /// Records an entry of a new snapshot.
    pub(super) fn enter(&mut self, id: &TenantId, entry: u64, revision: Option<u64>, now: u64) {
        let next = Owner { entry, earlier: Vec::new(), since: now, revision, deleted_at: None };
        let owner = self.local.entry(id.clone()).or_insert_with(|| next.clone());
        let deleted_at = owner.deleted_at.take();
        let known = self.shared.get(id);
        let was_outdated = known.is_some_and(|known| known.outdates(owner));
        // The store's revisions never return.
        let returns = revision.is_none()
            && (was_outdated && owner.entry == entry
                || known.is_some_and(|known| known.former.contains(&entry)));
        // Without a deletion, that is a stale file.
        let is_restored = returns && deleted_at.is_some();
        if owner.entry == entry && !is_restored {
            return;
        }
        let last = std::mem::replace(owner, next);
        // A node that catches up or falls behind has no news.
        if (was_outdated || returns) && !is_restored {
            return;
        }
        let earlier = latest([last.entry].into_iter().chain(last.earlier));
        // An entry that is put back belongs to the same owner.
        match deleted_at {
            Some(deleted_at) if is_restored || !earlier.contains(&entry) => {
                let known = self.shared.entry(id.clone()).or_default();
                known.former =
                    latest(earlier.into_iter().chain(known.current.drain(..)).chain(known.former.drain(..)));
                known.deleted_at = deleted_at;
            }
            _ => owner.earlier = earlier,
        }
        let Some(known) = self.shared.get_mut(id).filter(|known| !known.current.contains(&entry)) else {
            return;
        };
        known.current = latest([entry].into_iter().chain(known.current.drain(..)));
        known.former.retain(|former| *former != entry);
        known.version = now.max(known.version.saturating_add(1));
    }

    /// Adds a peer's records.
    pub(super) fn merge(&mut self, records: BTreeMap<TenantId, Succession>) {
        for (id, record) in records {
            if record.current.len().max(record.former.len()) <= MAX_ENTRIES
                && Some(&record) > self.shared.get(&id)
            {
                self.shared.insert(id, record);
            }
        }
        forget_oldest(&mut self.shared, |succession| Some(succession.version));
    }

    /// The IDs for which this node has the successor's entry.
    pub(super) fn held(&self) -> BTreeSet<TenantId> {
        self.reused().filter(|reused| !reused.is_outdated).map(|reused| reused.id.clone()).collect()
    }

    /// The IDs for which this node still has a former owner's entry.
    pub(super) fn outdated(&self) -> HashSet<TenantId> {
        self.reused().filter(|reused| reused.is_outdated).map(|reused| reused.id.clone()).collect()
    }

    fn reused(&self) -> impl Iterator<Item = ReusedId<'_>> {
        self.shared.iter().filter_map(move |(id, known)| {
            let owner = self.local.get(id).filter(|owner| owner.deleted_at.is_none())?;
            Some(ReusedId { id, is_outdated: known.outdates(owner) })
        })
    }
}

/// An ID that has a successor, and for which this node has an entry.
struct ReusedId<'a> {
    id: &'a TenantId,
    /// Whether this node's entry is a former owner's.
    is_outdated: bool,
}

fn latest(entries: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut seen = HashSet::new();
    entries.filter(|entry| seen.insert(*entry)).take(MAX_ENTRIES).collect()
}

fn forget_oldest<T>(records: &mut BTreeMap<TenantId, T>, time: impl Fn(&T) -> Option<u64>) {
    let mut dated: Vec<_> =
        records.iter().filter_map(|(id, record)| Some((time(record)?, id.clone()))).collect();
    dated.sort_unstable();
    for (_, id) in dated.iter().rev().skip(MAX_RECORDS) {
        records.remove(id);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// A step such as `a1` gives node `a` entry 1, and `a-` deletes it. Returns the nodes that close the tenant.
    fn closed_after(steps: &str) -> String {
        let id = "acme".parse().unwrap();
        let mut nodes = BTreeMap::from(["a", "b", "c"].map(|name| (name, Lineages::default())));
        for (now, (name, entry)) in (1..).zip(steps.split(' ').map(|step| step.split_at(1))) {
            let node = nodes.get_mut(name).unwrap();
            node.delete(|_, _| entry == "-", now);
            if let Ok(entry) = entry.parse() {
                node.enter(&id, entry, None, now);
                let records = node.shared.clone();
                for node in nodes.values_mut() {
                    node.merge(records.clone());
                }
            }
        }
        nodes.into_iter().filter(|(_, node)| !node.outdated().is_empty()).map(|(name, _)| name).collect()
    }

    #[test]
    fn only_the_nodes_with_a_former_owner_close_the_tenant() {
        for (case, steps, closed) in [
            ("a node lags", "a1 b1 b- b2", "a"),
            ("it has an edit of its own", "a1 b1 a3 b- b2", "a"),
            ("it has missed many edits", "a1 b1 b2 b3 b4 b5 b6 b7 b8 b9 b- b20", "a"),
            ("it puts the former owner back", "a1 b1 b- b2 a- a1", "b"),
            ("nodes start with either owner", "b1 b- b2 a1 c2", "a"),
            ("the first owner is restored", "a1 b1 c1 b- b2 c2 b- b1", "c"),
            ("nodes catch up in one step or two", "a1 b1 c1 b- b2 b3 a3 c- c2", ""),
            ("nodes differ on purpose", "a1 b2 a- a3 b- b4", ""),
            ("a rolling edit", "a1 b1 b2", ""),
            ("a deletion alone", "a1 b1 b-", ""),
            ("a tenant is put back", "a1 b1 b2 b- b2", ""),
            ("and rolled back", "a1 b1 a2 b2 a- b- a2 b2 b1", ""),
            ("a node gets a stale file", "a1 b1 c1 b- b2 c2 c1", "ac"),
        ] {
            assert_eq!(closed_after(steps), closed, "{case}");
        }
    }
}
