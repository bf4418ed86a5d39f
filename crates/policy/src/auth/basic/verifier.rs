//! Password verification on the blocking pool, with bounded concurrency, coalescing and a result cache.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::num::NonZero;
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::Mutex;
use ring::hmac;
use tokio::sync::{OnceCell, Semaphore};

use super::htpasswd::Hash;

/// Maximum distinct attempts per file that are running or queued. At usual costs they take a few seconds.
const MAX_PENDING: usize = 128;
/// Maximum cached failures per file.
const MAX_REJECTED: usize = 1024;

/// Hashing may occupy half of the cores, so that a flood of guesses leaves the rest to other requests.
static CONCURRENCY: LazyLock<usize> =
    LazyLock::new(|| (std::thread::available_parallelism().map_or(1, NonZero::get) / 2).max(1));
static PROCESS_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*CONCURRENCY));

/// A keyed hash of credentials. The key is secret, so comparing digests in variable time reveals nothing.
type Digest = [u8; 32];

/// The error for an attempt that is refused because too many others are waiting.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Overloaded;

/// The users of one version of a file. Cached results never expire, because a reload creates a new verifier.
pub(super) struct Verifier {
    /// The users and their hashes, sorted by name.
    users: Vec<(String, Hash)>,
    /// The random key of every [`Digest`].
    key: hmac::Key,
    /// The file's own permits. They are acquired before the process's, so that one file's queue does not delay others.
    permits: Semaphore,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last accepted credentials, by index of the user. Failures cannot evict them.
    accepted: HashMap<usize, Digest>,
    rejected: HashSet<Digest>,
    /// The attempts that are running or queued. Requests with the same credentials share one.
    pending: HashMap<Digest, Weak<OnceCell<bool>>>,
}

impl Verifier {
    pub(super) fn knows(&self, user: &str) -> bool {
        self.hash_of(user).is_some()
    }

    pub(super) fn hash_of(&self, user: &str) -> Option<&Hash> {
        let index = self.users.binary_search_by(|(name, _)| name.as_str().cmp(user)).ok()?;
        Some(&self.users[index].1)
    }

    pub(super) fn new(users: BTreeMap<String, Hash>) -> Verifier {
        Verifier {
            users: users.into_iter().collect(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            permits: Semaphore::new(*CONCURRENCY),
            state: Mutex::default(),
        }
    }

    /// Returns whether the user exists and has this password.
    pub(super) async fn verify(self: &Arc<Self>, user: &str, password: &[u8]) -> Result<bool, Overloaded> {
        if self.users.is_empty() {
            return Ok(false);
        }
        let digest = self.digest(user, password);
        let index = self.users.binary_search_by(|(name, _)| name.as_str().cmp(user)).ok();
        let attempt = {
            let mut state = self.state.lock();
            if index.is_some_and(|index| state.accepted.get(&index) == Some(&digest)) {
                return Ok(true);
            }
            if state.rejected.contains(&digest) {
                return Ok(false);
            }
            state.join(digest)?
        };
        // If the request that runs the attempt is canceled, another one takes over.
        attempt.get_or_try_init(|| self.hash(user, index, password, digest)).await.copied()
    }

    /// Verifies the password on the blocking pool, and caches the result. `index` is `None` for an unknown user.
    async fn hash(
        self: &Arc<Self>,
        user: &str,
        index: Option<usize>,
        password: &[u8],
        digest: Digest,
    ) -> Result<bool, Overloaded> {
        let _file_permit = self.permits.acquire().await.map_err(|_| Overloaded)?;
        let permit = PROCESS_PERMITS.acquire().await.map_err(|_| Overloaded)?;
        let verifier = self.clone();
        let password = password.to_vec();
        let decoy = self.decoy(user);
        let task = tokio::task::spawn_blocking(move || {
            // The task holds the permit, because hashing continues if the request is canceled.
            let _permit = permit;
            let matches = verifier.users[index.unwrap_or(decoy)].1.verify(&password);
            let accepted = if matches { index } else { None };
            verifier.state.lock().record(digest, accepted);
            accepted.is_some()
        });
        task.await.map_err(|_| Overloaded)
    }

    /// Returns the index of the hash to verify against if the user is unknown, so that timing does not reveal which
    /// users exist. The choice depends on the name, since hashes may differ in cost.
    fn decoy(&self, user: &str) -> usize {
        let [a, b, c, d, ..] = self.digest(user, b"");
        u32::from_le_bytes([a, b, c, d]) as usize % self.users.len()
    }

    fn digest(&self, user: &str, password: &[u8]) -> Digest {
        let mut context = hmac::Context::with_key(&self.key);
        // The concatenation is unambiguous, because a user name has no colon.
        context.update(user.as_bytes());
        context.update(b":");
        context.update(password);
        let mut digest = Digest::default();
        digest.copy_from_slice(context.sign().as_ref());
        digest
    }
}

impl State {
    /// Returns the pending attempt with these credentials, or adds one.
    fn join(&mut self, digest: Digest) -> Result<Arc<OnceCell<bool>>, Overloaded> {
        if let Some(attempt) = self.pending.get(&digest).and_then(Weak::upgrade) {
            return Ok(attempt);
        }
        self.pending.retain(|_, attempt| attempt.strong_count() > 0);
        if self.pending.len() >= MAX_PENDING {
            return Err(Overloaded);
        }
        let attempt = Arc::new(OnceCell::new());
        self.pending.insert(digest, Arc::downgrade(&attempt));
        Ok(attempt)
    }

    /// Caches a result. `accepted` is the index of the user, or `None` if the credentials were rejected.
    fn record(&mut self, digest: Digest, accepted: Option<usize>) {
        if let Some(index) = accepted {
            self.accepted.insert(index, digest);
            return;
        }
        if self.rejected.len() >= MAX_REJECTED {
            self.rejected.clear();
        }
        self.rejected.insert(digest);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn verifier() -> Arc<Verifier> {
        let hash = Hash::Bcrypt(bcrypt::hash("right", 4).unwrap());
        Arc::new(Verifier::new(BTreeMap::from([("alice".to_owned(), hash)])))
    }

    #[tokio::test]
    async fn results_are_cached_and_the_decoy_never_matches() {
        let verifier = verifier();
        let cases = [("alice", "right", true), ("alice", "wrong", false), ("bob", "right", false)];
        for (user, password, expected) in cases {
            assert_eq!(verifier.verify(user, password.as_bytes()).await, Ok(expected));
        }
        // Any further hashing would fail.
        verifier.permits.close();
        for (user, password, expected) in cases {
            assert_eq!(verifier.verify(user, password.as_bytes()).await, Ok(expected));
        }
    }

    #[tokio::test]
    async fn a_full_queue_admits_only_cached_and_equal_attempts() {
        let verifier = verifier();
        assert_eq!(verifier.verify("alice", b"right").await, Ok(true));
        let busy = verifier.permits.acquire_many(*CONCURRENCY as u32).await.unwrap();
        let guesses: Vec<_> = (0..MAX_PENDING).map(|n| n.to_string()).collect();
        let mut queued: Vec<_> =
            guesses.iter().map(|guess| Box::pin(verifier.verify("alice", guess.as_bytes()))).collect();
        assert!(queued.iter_mut().all(|attempt| attempt.now_or_never().is_none()));
        assert_eq!(verifier.verify("alice", b"another").await, Err(Overloaded));
        assert_eq!(verifier.verify("alice", b"0").now_or_never(), None);
        assert_eq!(verifier.verify("alice", b"right").await, Ok(true));
        drop((queued, busy));
        assert_eq!(verifier.verify("alice", b"another").await, Ok(false));
    }
}
