//! Cached JSON Web Key Set (RFC 7517), refreshed by a background task.
//!
//! A request with a known key never waits. An unknown `kid`, which may be a new key or bogus, triggers a refresh and
//! waits briefly for it.

pub(crate) mod key_set;
pub(super) mod location;
pub(crate) mod source;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use piko_net::LogThrottle;
use piko_units::Backoff;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Denied;
use super::config::{JwksConfig, KeyError};
use key_set::{JwksKey, KeySetError, Keys, parse};
use location::Location;
use source::Source;

/// Maximum number of removed keys that a set remembers.
const MAX_REMOVED: usize = 256;
/// Minimum time between fetches, since anyone can trigger one with a bogus `kid`.
pub(super) const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum backoff after failed fetches. It starts at [`MIN_FETCH_INTERVAL`] and doubles with each failure.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How long a request with an unknown `kid` waits for its refresh. One second more than the minimum interval, so bogus
/// `kid`s from other clients cannot get a valid token with a new key rejected.
const REFETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between warnings while fetches fail.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// State of the refresh task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchState {
    /// A fetch is in flight, or the first is about to start.
    Running,
    /// The last fetch succeeded, and the keys are still fresh.
    Done,
    /// The last `times` fetches failed.
    Failed { times: u32 },
}

/// The result of a successful fetch.
pub struct FetchedKeys {
    keys: Keys,
    /// When the fetch started.
    at: Instant,
    /// The hashes of keys that earlier fetches had, latest first.
    removed: Vec<u64>,
}

/// The reason a fetch failed.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The file or the server could not be read.
    #[error("{0}")]
    Unavailable(String),
    /// What it holds is not a usable key set.
    #[error(transparent)]
    Invalid(#[from] KeySetError),
}

/// A cached key set and the state of its refresh task.
pub struct Jwks {
    config: JwksConfig,
    min_rsa_bits: usize,
    source: Source,
    location: Option<Location>,
    /// The source's name in logs, without the parts of a URL that may be secret.
    name: String,
    /// Identifies the endpoint within this process.
    pub(super) id: u64,
    ttl: Duration,
    stale_ttl: Option<Duration>,
    timeout: Duration,
    fetched: ArcSwapOption<FetchedKeys>,
    state: watch::Sender<FetchState>,
    /// Signaled to request an early refresh.
    wanted: Notify,
}

impl FetchState {
    fn has_ended(self) -> bool {
        self != FetchState::Running
    }
}

impl Jwks {
    /// Nothing is fetched until [`Jwks::keep`] runs.
    pub(super) fn new(config: &JwksConfig, min_rsa_bits: usize) -> Result<Arc<Jwks>, KeyError> {
        let (source, name) = Source::new(config)?;
        Ok(Arc::new(Jwks {
            config: config.clone(),
            min_rsa_bits,
            source,
            location: Location::of(&config.endpoint),
            name,
            id: key_set::hash(config.endpoint.as_bytes()),
            ttl: config.cache_ttl.limit().unwrap_or(JwksConfig::default().cache_ttl.get()),
            stale_ttl: config.stale_ttl.limit(),
            timeout: config.timeout.into(),
            fetched: ArcSwapOption::empty(),
            state: watch::Sender::new(FetchState::Running),
            wanted: Notify::new(),
        }))
    }

    pub(super) fn location(&self) -> Option<&Location> {
        self.location.as_ref()
    }

    /// The keys of the last successful fetch, even if they are stale.
    pub(super) fn last_keys(&self) -> Option<Vec<Arc<JwksKey>>> {
        self.fetched.load().as_ref().map(|fetched| fetched.keys.0.clone())
    }

    /// The hashes of the keys that the set has, followed by those that it has had.
    pub(super) fn hashes_ever(&self) -> Vec<u64> {
        let Some(fetched) = self.fetched.load_full() else { return Vec::new() };
        let present = fetched.keys.0.iter().map(|key| key.hash);
        present.chain(fetched.removed.iter().copied()).collect()
    }

    /// Returns the known set with an identical configuration, or else `self`. If a known set has the same endpoint,
    /// `self` inherits its keys, so raising `stale_ttl` helps during an outage.
    pub(super) fn reuse_from(self: Arc<Self>, known: &[Arc<Jwks>]) -> Arc<Jwks> {
        // Keys that were fetched with `allow_weak_keys` must not outlive that setting.
        let mut same = known.iter().filter(|known| {
            known.config.endpoint == self.config.endpoint && known.min_rsa_bits == self.min_rsa_bits
        });
        if let Some(known) = same.clone().find(|known| known.config == self.config) {
            return known.clone();
        }
        if let Some(known) = same.next() {
            self.fetched.store(known.fetched.load_full());
        }
        self
    }

    /// Refreshes the keys until stopped: when they expire, after a failed fetch, and on an unknown `kid`. Fetches are
    /// at least `MIN_FETCH_INTERVAL` apart. Calls `on_removal` after a key has left the set.
    pub async fn keep(self: Arc<Self>, stop: CancellationToken, on_removal: impl Fn()) {
        let min_interval = MIN_FETCH_INTERVAL.min(self.ttl);
        let mut failed = 0;
        let mut warnings = LogThrottle::new(WARN_INTERVAL);
        loop {
            self.state.send_replace(FetchState::Running);
            let Some(fetched) = stop.run_until_cancelled(self.fetch()).await else { return };
            let state = match fetched {
                Ok(fetched) => {
                    let keys = fetched.keys.len();
                    if self.install(fetched) {
                        on_removal();
                    }
                    let name = &self.name;
                    info!(source = name, keys, "fetched the key set of auth.jwks");
                    failed = 0;
                    // The first failure of the next outage is logged at once.
                    warnings = LogThrottle::new(WARN_INTERVAL);
                    FetchState::Done
                }
                Err(error) => {
                    failed += 1;
                    if warnings.should_log() {
                        let name = &self.name;
                        let message = match self.known() {
                            Ok(_) => "failed to fetch the key set of auth.jwks; using cached keys",
                            Err(_) => {
                                "failed to fetch the key set of auth.jwks; rejecting all tokens until a fetch succeeds"
                            }
                        };
                        warn!(source = name, error = error.to_string(), failed, "{message}");
                    }
                    FetchState::Failed { times: failed }
                }
            };
            self.state.send_replace(state);
            let rest = next_fetch_delay(state, min_interval, self.ttl).saturating_sub(min_interval);
            let due = async {
                // Rate-limit early refreshes: anyone can send a bogus `kid`.
                sleep(min_interval).await;
                tokio::select! {
                    () = sleep(rest) => {}
                    () = self.wanted.notified() => {}
                }
            };
            // The last reference means that no port uses this set anymore.
            if stop.run_until_cancelled(due).await.is_none() || Arc::strong_count(&self) == 1 {
                return;
            }
        }
    }

    /// Requests an early refresh, for example because a key may have been revoked.
    pub fn renew(&self) {
        self.wanted.notify_one();
    }

    /// A digest of the source and of the keys that are in effect.
    pub fn digest(&self) -> [u8; 32] {
        let keys = self.known().map(|known| known.keys.digest()).unwrap_or_default();
        Sha256::new().chain_update(keys).chain_update(&self.name).finalize().into()
    }

    /// Waits until the first fetch has succeeded or failed.
    pub async fn fetched_once(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.state.subscribe().wait_for(|state| state.has_ended()).await;
    }

    /// Waits until keys are available.
    pub(super) async fn wait_for_keys(&self) {
        let mut state = self.state.subscribe();
        while self.known().is_err() && state.changed().await.is_ok() {}
    }

    /// Checks that keys are available.
    ///
    /// # Errors
    /// If there are none, so every token would be rejected.
    pub fn check(&self) -> Result<(), KeyError> {
        let none = |_| {
            KeyError::new(
                "jwks.endpoint",
                format!("no keys could be fetched from {}; see the log", self.name),
            )
        };
        self.known().map(drop).map_err(none)
    }

    /// Reads the key set now, if it is a file.
    ///
    /// # Errors
    /// If the file cannot be read or parsed.
    pub async fn check_file(&self) -> Result<(), KeyError> {
        if !self.is_file() {
            return Ok(());
        }
        self.fetch()
            .await
            .map(drop)
            .map_err(|e| KeyError::new("jwks.endpoint", format!("{}: {e}", self.name)))
    }

    /// Whether the last successful fetch had the key with this hash. An outage withdraws no key, however long it lasts.
    pub(super) fn has_key(&self, hash: u64) -> bool {
        self.fetched.load().as_ref().is_some_and(|fetched| fetched.keys.contains(hash))
    }

    /// Waits briefly for the first fetch, unless there are keys already.
    pub(super) async fn wait_for_first_fetch(&self) {
        if self.fetched.load().is_none() {
            let _ = timeout(REFETCH_TIMEOUT, self.fetched_once()).await;
        }
    }

    /// The candidate keys for a token with that `kid`, or without one.
    ///
    /// # Errors
    /// If there is no such key, or there are no keys at all.
    pub(super) async fn keys(&self, kid: Option<&str>) -> Result<Vec<Arc<JwksKey>>, Denied> {
        // Without valid keys, fail fast and request an early fetch. Only an unknown `kid` waits.
        let known = self.known().inspect_err(|_| self.wanted.notify_one())?;
        if let Some(keys) = known.keys.find(kid) {
            return Ok(keys);
        }
        Box::pin(self.refetch()).await;
        self.known()?.keys.find(kid).ok_or(Denied::Invalid)
    }

    /// The source's name, without the parts of a URL that may be secret.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the source is a file.
    pub fn is_file(&self) -> bool {
        matches!(self.source, Source::File(_))
    }

    #[cfg(test)]
    pub(super) fn fetches(&self) -> watch::Receiver<FetchState> {
        self.state.subscribe()
    }

    /// The cached keys, unless they are past `stale_ttl`.
    fn known(&self) -> Result<Arc<FetchedKeys>, Denied> {
        let fetched = self.fetched.load_full().ok_or(Denied::KeysUnavailable)?;
        let stale = fetched.at.elapsed().saturating_sub(self.ttl);
        match self.stale_ttl {
            Some(max) if stale > max => Err(Denied::KeysUnavailable),
            _ => Ok(fetched),
        }
    }

    /// Requests a fetch and waits for it, up to [`REFETCH_TIMEOUT`].
    async fn refetch(&self) {
        let mut state = self.state.subscribe();
        // Subscribe before notifying, or the result could be missed.
        self.wanted.notify_one();
        let ended =
            async { while state.changed().await.is_ok() && !state.borrow_and_update().has_ended() {} };
        // The caller looks up the key again whatever the outcome.
        let _ = timeout(REFETCH_TIMEOUT, ended).await;
    }

    /// Fetches the set once. Nothing changes until [`Jwks::install`].
    ///
    /// # Errors
    /// If the source cannot be read, or has no usable key.
    pub async fn fetch(&self) -> Result<FetchedKeys, FetchError> {
        let at = Instant::now();
        let text = match timeout(self.timeout, self.source.fetch()).await {
            Ok(text) => text,
            Err(_) => Err(format!("no complete response within {:?}", self.timeout)),
        };
        let keys = parse(&text.map_err(FetchError::Unavailable)?, self.min_rsa_bits)?;
        Ok(FetchedKeys { keys, at, removed: Vec::new() })
    }

    /// Puts fetched keys into effect, and returns whether that removed a key. A slow fetch does not replace the result of a
    /// later one, which would bring a removed key back.
    pub fn install(&self, mut fetched: FetchedKeys) -> bool {
        let present: Vec<_> = fetched.keys.0.iter().map(|key| key.hash).collect();
        fetched.removed = self.hashes_ever();
        fetched.removed.retain(|hash| !present.contains(hash));
        fetched.removed.truncate(MAX_REMOVED);
        let fetched = Arc::new(fetched);
        let previous = self.fetched.rcu(|current| match current {
            Some(later) if later.at > fetched.at => Some(later.clone()),
            _ => Some(fetched.clone()),
        });
        previous.is_some_and(|previous| !fetched.keys.contains_all(&previous.keys))
    }
}

/// The delay until the next scheduled fetch.
fn next_fetch_delay(state: FetchState, min_interval: Duration, ttl: Duration) -> Duration {
    match state {
        FetchState::Failed { times } => Backoff::new(min_interval, MAX_BACKOFF).delay(times - 1),
        FetchState::Running | FetchState::Done => ttl,
    }
}
