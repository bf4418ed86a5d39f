//! The keys that the admin port has shared with another port.
//!
//! A token without `piko.admin` is known to be an agent's or a client's only because their port has its key too.
//! Without this record, replacing a leaked key on their port, but not on the admin port, would give its tokens more
//! rights than before.

use serde::{Deserialize, Serialize};

use crate::claims::Claims;
use crate::guard::Guard;
use crate::scope::{NotAdmin, OtherUse, has_admin_claim};
use crate::verifier::Verifier;

/// Maximum number of entries. A tenant's dynamic entry can vary the settings of a key that it shares.
const MAX_ENTRIES: usize = 4096;

/// The hashes of the keys that the admin port has shared, each with the settings of the other port. Nodes store its
/// serialized form.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FormerKeys(Vec<Entry>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    key_hash: u64,
    other_use: OtherUse,
}

impl FormerKeys {
    /// Records the keys that `admin` shares with `others`, before those guards are replaced.
    pub fn record(&mut self, admin: &Guard, others: &[&Guard]) {
        let admin_hashes: Vec<_> = admin.verifiers().flat_map(Verifier::hashes).collect();
        if admin_hashes.is_empty() {
            return;
        }

        // A key that the admin port has given up matters only if it returns, so such keys are dropped to make room.
        if self.0.len() >= MAX_ENTRIES {
            self.0.retain(|entry| admin_hashes.contains(&entry.key_hash));
        }

        for other in others.iter().flat_map(|guard| guard.verifiers()) {
            for hash in other.hashes_ever() {
                if !admin_hashes.contains(&hash) {
                    continue;
                }
                let entry = Entry { key_hash: hash, other_use: OtherUse::of(other) };
                if !self.0.contains(&entry) && self.0.len() < MAX_ENTRIES {
                    self.0.push(entry);
                }
            }
        }
    }

    /// Checks that a token that `admin` has admitted was not issued for a port that had its key.
    ///
    /// # Errors
    /// If the token grants endpoints under a recorded key.
    pub fn check(&self, claims: &Claims, admin: &Guard) -> Result<(), NotAdmin> {
        if has_admin_claim(claims) {
            return Ok(());
        }
        for entry in &self.0 {
            if entry.key_hash == claims.key_hash
                && admin.verifiers().any(|admin| entry.other_use.grants_endpoints(claims, admin))
            {
                return Err(NotAdmin::GrantsEndpoints);
            }
        }
        Ok(())
    }

    /// Whether `admin` still has one of the recorded keys, although none of the `others` does.
    pub fn is_left_to(&self, admin: &Guard, others: &[&Guard]) -> bool {
        let others = || others.iter().flat_map(|guard| guard.verifiers());
        self.0.iter().any(|entry| {
            let has_key = |verifier: &Verifier| verifier.hashes().contains(&entry.key_hash);
            admin.verifiers().any(has_key) && !others().any(has_key)
        })
    }
}
