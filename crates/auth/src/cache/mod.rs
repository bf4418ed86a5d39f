//! The cache of verified tokens. It saves the signature check and the parsing, and holds no decision: the key lookup
//! and all checks of claims run for every request.

#[cfg(test)]
mod tests;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak};

use jsonwebtoken::DecodingKey;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde_json::{Map, Value};

use crate::claims::Claims;
use crate::token::Header;

/// The approximate memory limit of the cache, for all ports and tenants together.
const MAX_BYTES: u64 = 64 << 20;
/// The approximate number of typical tokens that fit in [`MAX_BYTES`].
const TYPICAL_ENTRIES: usize = 16_000;
/// Memory of one parsed JSON value without its text, including its container's spare capacity.
const VALUE_BYTES: usize = 256;

/// Verified tokens, by the verifier's ID and a keyed hash of the token. Only tokens whose whole hashes match are
/// compared, so the time of a lookup reveals nothing about cached ones.
type Entries = Cache<(u64, u64), Arc<Verified>, Memory, RandomState>;

static ENTRIES: LazyLock<Entries> = LazyLock::new(|| entries(MAX_BYTES));

fn entries(max_bytes: u64) -> Entries {
    Cache::with(TYPICAL_ENTRIES, max_bytes, Memory, RandomState::new(), Default::default())
}

/// A token with a valid signature.
pub(crate) struct Verified {
    pub(crate) token: Box<str>,
    pub(crate) header: Header,
    /// The key that verified the token. No other key can get its address while this reference exists.
    pub(crate) key: Weak<DecodingKey>,
    pub(crate) claims: Claims,
}

impl Verified {
    /// Whether `key` is the very key that verified the token.
    pub(crate) fn is_from(&self, key: &Arc<DecodingKey>) -> bool {
        self.key.as_ptr() == Arc::as_ptr(key)
    }
}

/// One verifier's part of the process's cache.
pub(crate) struct TokenCache {
    verifier: u64,
    hasher: RandomState,
}

impl TokenCache {
    pub(crate) fn new() -> TokenCache {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        TokenCache { verifier: NEXT.fetch_add(1, Relaxed), hasher: RandomState::new() }
    }

    pub(crate) fn get(&self, token: &str) -> Option<Arc<Verified>> {
        ENTRIES.get(&self.key(token)).filter(|verified| *verified.token == *token)
    }

    pub(crate) fn insert(&self, verified: Arc<Verified>) {
        ENTRIES.insert(self.key(&verified.token), verified);
    }

    fn key(&self, token: &str) -> (u64, u64) {
        (self.verifier, self.hasher.hash_one(token))
    }
}

/// The weigher of entries, which estimates their memory in bytes.
#[derive(Clone)]
struct Memory;

impl Weighter<(u64, u64), Arc<Verified>> for Memory {
    /// Counts the token's text three times, since it may be held encoded, as JSON and as grants.
    fn weight(&self, _: &(u64, u64), verified: &Arc<Verified>) -> u64 {
        (3 * verified.token.len() + VALUE_BYTES * count_members(verified.claims.json())) as u64
    }
}

/// Counts the values in an object, and two for each container. serde_json limits the depth of this recursion.
fn count_members(object: &Map<String, Value>) -> usize {
    fn count(value: &Value) -> usize {
        match value {
            Value::Array(items) => 2 + items.iter().map(count).sum::<usize>(),
            Value::Object(object) => count_members(object),
            _ => 1,
        }
    }
    2 + object.values().map(count).sum::<usize>()
}
