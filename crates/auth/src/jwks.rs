//! Keys published as a JSON Web Key Set (RFC 7517): fetched by a task beside the requests, and kept while they
//! are good.
//!
//! A request with a key that is known waits for nothing. One with an unknown `kid`, which may be a new key or
//! made up, asks the task for another fetch and waits a moment for it.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::Denied;
use super::config::{JwksConfig, KeyError};
use super::jwks_source::Source;
use super::key_set::{JwksKey, Keys, parse};

/// No fetch begins sooner after the one before: anyone can make up a `kid` and ask for another.
pub(super) const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause while fetching fails. Each failure doubles it, from [`MIN_FETCH_INTERVAL`] on.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How long a request with an unknown `kid` waits for the fetch it has asked for: the floor and a second, so
/// that a good token with a new key is not refused, whatever others make up meanwhile.
const REFETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// While fetching fails, a line is logged this often.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The state of the task that fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchState {
    /// A fetch is under way, or the first is about to be.
    Running,
    /// The last one succeeded, and the keys are not old yet.
    Done,
    /// That many have failed in a row.
    Failed { times: u32 },
}

/// Keys as they were fetched.
struct FetchedKeys {
    keys: Keys,
    at: Instant,
}

/// A key set, as it was last fetched, and the task that fetches it.
pub struct Jwks {
    config: JwksConfig,
    source: Source,
    /// The source as it is logged: what may be secret in a URL is left out.
    name: String,
    ttl: Duration,
    stale_ttl: Option<Duration>,
    timeout: Duration,
    fetched: ArcSwapOption<FetchedKeys>,
    state: watch::Sender<FetchState>,
    /// A request has an unknown `kid`.
    wanted: Notify,
}

impl FetchState {
    fn has_ended(self) -> bool {
        self != FetchState::Running
    }
}

impl Jwks {
    /// Nothing is fetched until [`Jwks::keep`] runs.
    pub(super) fn new(config: &JwksConfig) -> Result<Arc<Jwks>, KeyError> {
        let (source, name) = Source::new(config)?;
        Ok(Arc::new(Jwks {
            config: config.clone(),
            source,
            name,
            ttl: config.cache_ttl.limit().unwrap_or(JwksConfig::default().cache_ttl.get()),
            stale_ttl: config.stale_ttl.limit(),
            timeout: config.timeout.into(),
            fetched: ArcSwapOption::empty(),
            state: watch::Sender::new(FetchState::Running),
            wanted: Notify::new(),
        }))
    }

    /// Returns the one of the known sets that is configured the same, else this one. If only times differ, this one begins
    /// with the keys of the other, so that raising `stale_ttl` helps while they cannot be fetched.
    pub(super) fn reuse_from(self: Arc<Self>, known: &[Arc<Jwks>]) -> Arc<Jwks> {
        let mut same = known.iter().filter(|known| known.config.endpoint == self.config.endpoint);
        if let Some(known) = same.clone().find(|known| known.config == self.config) {
            return known.clone();
        }
        if let Some(known) = same.next() {
            self.fetched.store(known.fetched.load_full());
        }
        self
    }

    /// Keeps the keys fresh until stopped: when they are old, when a fetch has failed, and when a request has
    /// an unknown `kid`; never sooner than `MIN_FETCH_INTERVAL` after the fetch before.
    pub async fn keep(self: Arc<Self>, stop: CancellationToken) {
        let min_interval = MIN_FETCH_INTERVAL.min(self.ttl);
        let mut failed = 0;
        let mut warned: Option<Instant> = None;
        loop {
            self.state.send_replace(FetchState::Running);
            let Some(fetched) = stop.run_until_cancelled(self.fetch()).await else { return };
            let at = Instant::now();
            let state = match fetched {
                Ok(keys) => {
                    let name = &self.name;
                    info!(source = name, keys, "fetched the key set of auth.jwks");
                    (failed, warned) = (0, None);
                    FetchState::Done
                }
                Err(error) => {
                    failed += 1;
                    if warned.is_none_or(|last| last.elapsed() >= WARN_INTERVAL) {
                        let name = &self.name;
                        let message = match self.known() {
                            Ok(_) => "failed to fetch the key set of auth.jwks; known keys stay good",
                            Err(_) => {
                                "failed to fetch the key set of auth.jwks; until there is one, no token is taken"
                            }
                        };
                        warn!(source = name, error, failed, "{message}");
                        warned = Some(at);
                    }
                    FetchState::Failed { times: failed }
                }
            };
            self.state.send_replace(state);
            let rest = next_fetch_delay(state, min_interval, self.ttl).saturating_sub(min_interval);
            let due = async {
                // Whatever is wanted, no sooner: anyone can make up a `kid`.
                sleep(min_interval).await;
                tokio::select! {
                    () = sleep(rest) => {}
                    () = self.wanted.notified() => {}
                }
            };
            // Nobody asks any more: the port has other keys.
            if stop.run_until_cancelled(due).await.is_none() || Arc::strong_count(&self) == 1 {
                return;
            }
        }
    }

    /// Has the set fetched again soon: a key may have been withdrawn.
    pub fn renew(&self) {
        self.wanted.notify_one();
    }

    /// Waits until the first fetch has ended, well or not.
    pub async fn fetched_once(&self) {
        // The sender is ours: it cannot be gone.
        let _ = self.state.subscribe().wait_for(|state| state.has_ended()).await;
    }

    /// Waits until there are keys.
    pub(super) async fn wait_for_keys(&self) {
        let mut state = self.state.subscribe();
        while self.known().is_err() && state.changed().await.is_ok() {}
    }

    /// Are there keys?
    ///
    /// # Errors
    /// If there are none (any more): each token would be refused.
    pub fn check(&self) -> Result<(), KeyError> {
        let none =
            |_| KeyError::new("jwks.endpoint", format!("no keys come from {}; see the log", self.name));
        self.known().map(drop).map_err(none)
    }

    /// The candidate keys for a token with that `kid`, or without one.
    ///
    /// # Errors
    /// If there is no such key, or there are no keys at all.
    pub(super) async fn keys(&self, kid: Option<&str>) -> Result<Vec<Arc<JwksKey>>, Denied> {
        // Without good keys the request fails at once, and has the next fetch come early. Only an unknown name waits.
        let known = self.known().inspect_err(|_| self.wanted.notify_one())?;
        if let Some(keys) = known.keys.find(kid) {
            return Ok(keys);
        }
        Box::pin(self.refetch()).await;
        self.known()?.keys.find(kid).ok_or(Denied::Invalid)
    }

    #[cfg(test)]
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    #[cfg(test)]
    pub(super) fn fetches(&self) -> watch::Receiver<FetchState> {
        self.state.subscribe()
    }

    /// The keys, unless fetching has failed for too long.
    fn known(&self) -> Result<Arc<FetchedKeys>, Denied> {
        let fetched = self.fetched.load_full().ok_or(Denied::KeysUnavailable)?;
        let stale = fetched.at.elapsed().saturating_sub(self.ttl);
        match self.stale_ttl {
            Some(max) if stale > max => Err(Denied::KeysUnavailable),
            _ => Ok(fetched),
        }
    }

    /// Asks for a fetch and waits for its end, but not for long.
    async fn refetch(&self) {
        let mut state = self.state.subscribe();
        // Subscribed first: the fetch might end before this listens.
        self.wanted.notify_one();
        let ended =
            async { while state.changed().await.is_ok() && !state.borrow_and_update().has_ended() {} };
        // Whatever came of it, the caller looks again.
        let _ = timeout(REFETCH_TIMEOUT, ended).await;
    }

    /// Fetches the set once, and says how many keys it has.
    async fn fetch(&self) -> Result<usize, String> {
        let text = match timeout(self.timeout, self.source.fetch()).await {
            Ok(text) => text,
            Err(_) => Err(format!("no complete response within {:?}", self.timeout)),
        };
        let keys = parse(&text?).map_err(|e| e.to_string())?;
        let count = keys.len();
        self.fetched.store(Some(Arc::new(FetchedKeys { keys, at: Instant::now() })));
        Ok(count)
    }
}

/// How long after a fetch the next one is due.
fn next_fetch_delay(state: FetchState, min_interval: Duration, ttl: Duration) -> Duration {
    match state {
        FetchState::Failed { times } => min_interval.saturating_mul(1 << (times - 1).min(10)).min(MAX_BACKOFF),
        FetchState::Running | FetchState::Done => ttl,
    }
}
