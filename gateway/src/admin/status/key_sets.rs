//! A digest of the keys that a node has fetched. The digest of its policies has only their sources, which keeps it
//! comparable with that of release 0.5.0.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use crate::admin::state::State;

/// 48 bits, which a metric holds exactly. `None` if the proxy and upstream ports have no key set.
pub(crate) fn digest(state: &State) -> Option<u64> {
    let guards = &state.snapshot.load().guards;
    let sets: BTreeSet<_> =
        guards.clients.key_sets().chain(guards.agents.key_sets()).map(|keys| keys.digest()).collect();
    if sets.is_empty() {
        return None;
    }
    let hash = sets.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
    hash.first_chunk().map(|bytes| u64::from_be_bytes(*bytes) >> 16)
}
