//! A direct-mapped cache of opened cookies, so that most requests skip decryption and JSON parsing.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;

use super::data::SealedSession;
use crate::seal::SALT_CHARS;

/// A collision only costs a decryption. Typical sessions fill these slots with about 5 MiB.
const SLOTS: usize = 1024;

type Slot = Mutex<Option<(u64, Arc<SealedSession>)>>;

pub(crate) struct SessionCache {
    hasher: RandomState,
    slots: Vec<Slot>,
}

impl SessionCache {
    pub(crate) fn new() -> SessionCache {
        SessionCache { hasher: RandomState::new(), slots: (0..SLOTS).map(|_| Mutex::new(None)).collect() }
    }

    /// The caller checks the expiry.
    pub(crate) fn get(&self, origin: &str, sealed: &str) -> Option<Arc<SealedSession>> {
        let (hash, slot) = self.slot(sealed);
        let (cached_hash, entry) = slot.lock().clone()?;
        // The keyed hash comes first: only a client that knows the random prefix can time the comparison.
        (cached_hash == hash && entry.sealed == sealed && entry.origin == origin).then_some(entry)
    }

    pub(crate) fn insert(&self, entry: Arc<SealedSession>) {
        let (hash, slot) = self.slot(&entry.sealed);
        *slot.lock() = Some((hash, entry));
    }

    fn slot(&self, sealed: &str) -> (u64, &Slot) {
        let hash = self.hasher.hash_one(sealed.get(..SALT_CHARS));
        (hash, &self.slots[hash as usize % SLOTS])
    }
}
