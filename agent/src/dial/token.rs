//! The source of the agent's token: the configuration, a file, a command, or the embedding program.

use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{future, io};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use piko_units::{Invalid, file, unix_time};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::token_command;
use crate::config::ConnectConfig;
use crate::error::AgentError;

/// The time limit for a provider. A handshake waits for it.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum interval between refreshes, for a provider that fails or returns the same token again.
const MIN_REFRESH_DELAY: Duration = Duration::from_secs(1);
/// The maximum interval between refreshes. It also limits the effect of a clock that jumps, as after a suspend.
const MAX_REFRESH_DELAY: Duration = Duration::from_secs(3600);

/// How long the output of `connect.token_command` is reused. The time is short, so that a refused token is soon
/// replaced.
const COMMAND_REUSE: Duration = Duration::from_secs(2);
/// How long handshakes use the last token after a failure, so that they do not all wait for a provider that hangs.
const PROVIDER_BACKOFF: Duration = Duration::from_secs(5);

/// A function of the embedding program that fetches a token.
pub(crate) type Provider = Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>;

/// Where the token comes from.
#[derive(Clone)]
pub(crate) enum Source {
    /// The value of `connect.token`, which never changes.
    Configured(Option<String>),
    /// A file that is read for each connection, so that the token can be rotated.
    File(PathBuf),
    /// A token that the embedding program has set.
    Set(Option<String>),
    /// A provider, with the token that it last returned.
    Provider(Provider, Option<String>),
}

impl Source {
    /// Returns the token that open tunnels should switch to, if any.
    ///
    /// # Errors
    /// Fails if the token file cannot be used.
    pub(crate) fn renewal(&self) -> Result<Option<String>, AgentError> {
        match self {
            Source::Configured(_) => Ok(None),
            Source::File(path) => read(path),
            Source::Set(token) | Source::Provider(_, token) => Ok(token.clone()),
        }
    }
}

/// The current source of the token, which open tunnels watch.
pub(crate) struct Tokens {
    source: watch::Sender<Source>,
    /// When the provider last failed a handshake.
    failed_at: parking_lot::Mutex<Option<Instant>>,
}

impl Tokens {
    /// Checks that the token is valid as a header value, and that its file is readable.
    pub(crate) fn new(connect: &ConnectConfig) -> Result<Tokens, AgentError> {
        let source = match &connect.token_file {
            Some(path) => read(path).map(|_| Source::File(path.clone()))?,
            None if !connect.token_command.is_empty() => {
                Source::Provider(command_provider(&connect.token_command), None)
            }
            None => Source::Configured(
                parse(connect.token.expose())
                    .map_err(|message| AgentError::Config(Invalid::new("connect.token", message)))?,
            ),
        };
        Ok(Tokens { source: watch::Sender::new(source), failed_at: parking_lot::Mutex::default() })
    }

    /// Replaces the source with a provider.
    pub(crate) fn set_provider(&self, provider: Provider) {
        self.source.send_replace(Source::Provider(provider, None));
    }

    /// Replaces the source with a token.
    pub(crate) fn set(&self, token: &str) -> Result<(), &'static str> {
        self.source.send_replace(Source::Set(parse(token)?));
        Ok(())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Source> {
        self.source.subscribe()
    }

    /// Returns the token for a handshake. While a provider fails, its last token serves until it expires.
    pub(crate) async fn fetch(&self) -> Result<Option<String>, AgentError> {
        let is_failing = self.failed_at.lock().is_some_and(|at| at.elapsed() < PROVIDER_BACKOFF);
        if is_failing && let Some(token) = self.last_valid() {
            return Ok(Some(token));
        }
        self.fetch_fresh().await.or_else(|error| {
            let Some(token) = self.last_valid() else { return Err(error) };
            *self.failed_at.lock() = Some(Instant::now());
            warn!(%error, "failed to fetch a token; using the last one");
            Ok(Some(token))
        })
    }

    /// Returns a provider's last token, unless it has expired.
    pub(super) fn last_valid(&self) -> Option<String> {
        let Source::Provider(_, last) = self.source.borrow().clone() else { return None };
        last.filter(|token| expiry(token).is_none_or(|at| unix_time() < at))
    }

    async fn fetch_fresh(&self) -> Result<Option<String>, AgentError> {
        let source = self.source.borrow().clone();
        match source {
            Source::Configured(token) | Source::Set(token) => Ok(token),
            Source::File(path) => read(&path),
            Source::Provider(provider, _) => {
                let token = call(&provider).await.map_err(AgentError::TokenProvider)?;
                self.source.send_if_modified(|source| match source {
                    Source::Provider(_, last) if *last != token => {
                        last.clone_from(&token);
                        true
                    }
                    _ => false,
                });
                Ok(token)
            }
        }
    }

    /// Calls the provider again before each of its tokens expires.
    pub(crate) async fn refresh(&self) -> std::convert::Infallible {
        let mut source = self.subscribe();
        loop {
            let delay = match &*source.borrow_and_update() {
                Source::Provider(_, Some(token)) => refresh_delay(token, SystemTime::now()),
                _ => None,
            };
            let due = async {
                match delay {
                    Some(delay) => sleep(delay).await,
                    None => future::pending().await,
                }
            };
            tokio::select! {
                // This cannot fail, because `self` holds the sender.
                _ = source.changed() => {}
                () = due => if let Err(error) = self.fetch_fresh().await {
                    warn!(%error, "failed to refresh the token; will retry");
                },
            }
        }
    }
}

/// Returns a provider that runs `command`, but only once for a burst of connections.
fn command_provider(command: &[String]) -> Provider {
    let shared = Arc::new((command.to_vec(), Mutex::new(None::<(String, Instant)>)));
    Arc::new(move || {
        let shared = shared.clone();
        Box::pin(async move {
            let command = &shared.0;
            let mut last = shared.1.lock().await;
            if let Some((token, _)) = last.as_ref().filter(|(_, until)| Instant::now() < *until) {
                return Ok(token.clone());
            }
            let token = token_command::run(command).await?;
            let reuse = refresh_delay(token.trim(), SystemTime::now())
                .map_or(COMMAND_REUSE, |delay| COMMAND_REUSE.min(delay / 2));
            *last = Some((token.clone(), Instant::now() + reuse));
            Ok(token)
        })
    })
}

/// Calls a provider within its time limit, and turns a panic into an error.
async fn call(provider: &Provider) -> Result<Option<String>, String> {
    let calling = AssertUnwindSafe(async { provider().await }).catch_unwind();
    let called = timeout(PROVIDER_TIMEOUT, calling).await;
    let called = called.map_err(|_| format!("no token within {PROVIDER_TIMEOUT:?}"))?;
    let token = called.map_err(|_| "panicked")??;
    parse(&token).map_err(|message| format!("the token {message}"))
}

/// Returns two thirds of the time that a JWT has left, which leaves time for retries. Returns `None` if it has no
/// expiry, or has expired: the tunnels have then closed, and each handshake calls the provider.
fn refresh_delay(token: &str, now: SystemTime) -> Option<Duration> {
    let left = expiry(token)?.checked_sub(now.duration_since(UNIX_EPOCH).ok()?)?;
    Some((left / 3 * 2).clamp(MIN_REFRESH_DELAY, MAX_REFRESH_DELAY))
}

/// Returns a JWT's `exp`, as the time since the Unix epoch.
fn expiry(token: &str) -> Option<Duration> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let seconds = serde_json::from_slice::<serde_json::Value>(&claims).ok()?.get("exp")?.as_f64()?;
    Duration::try_from_secs_f64(seconds).ok()
}

fn read(path: &Path) -> Result<Option<String>, AgentError> {
    // Errors do not name the path, which may be a token that was pasted in its place.
    let text = file::read_secret(path).map_err(|error| match error.kind() {
        kind @ io::ErrorKind::PermissionDenied => {
            let message = format!("{error}; let the user that runs the agent read the file");
            AgentError::TokenFile(io::Error::new(kind, message))
        }
        _ => AgentError::TokenFile(error),
    })?;
    parse(&text).map_err(|message| AgentError::TokenFile(io::Error::new(io::ErrorKind::InvalidData, message)))
}

/// Trims a token, and returns `None` if it is empty. A token that cannot be a header value is an error, because it
/// would otherwise not be sent.
fn parse(text: &str) -> Result<Option<String>, &'static str> {
    match text.trim() {
        "" => Ok(None),
        token if token.contains(char::is_control) => {
            Err("has several lines or control characters; it must be the token alone, on one line")
        }
        token => Ok(Some(token.to_owned())),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_refreshed_after_two_thirds_of_its_remaining_time() {
        let now = UNIX_EPOCH + Duration::from_secs(1000);
        let delay = |claims: &str| refresh_delay(&format!("e30.{}.x", URL_SAFE_NO_PAD.encode(claims)), now);
        assert_eq!(delay(r#"{"exp":1090}"#), Some(Duration::from_secs(60)));
        assert_eq!(delay(r#"{"exp":1000.5}"#), Some(MIN_REFRESH_DELAY));
        assert_eq!(delay(r#"{"exp":1e18}"#), Some(MAX_REFRESH_DELAY));
        for claims in [r#"{"exp":999}"#, r#"{"exp":-1}"#, r#"{"exp":1e300}"#, r#"{"exp":"x"}"#, "{}", "x"] {
            assert_eq!(delay(claims), None, "{claims}");
        }
        assert_eq!(refresh_delay("opaque", now), None);
    }

    #[tokio::test]
    async fn the_last_token_of_a_failing_provider_serves_until_it_expires() {
        for (claims, is_valid) in [(r#"{"exp":1e12}"#, true), ("{}", true), (r#"{"exp":1}"#, false)] {
            let last = Some(format!("e30.{}.x", URL_SAFE_NO_PAD.encode(claims)));
            let provider: Provider = Arc::new(|| Box::pin(async { Err("down".to_owned()) }));
            let tokens = Tokens::new(&ConnectConfig::default()).unwrap();
            tokens.source.send_replace(Source::Provider(provider, last.clone()));
            assert_eq!(tokens.fetch().await.ok(), is_valid.then_some(last), "{claims}");
        }
    }

    #[test]
    fn token_is_one_trimmed_line() {
        assert_eq!(parse("a.b.c\n"), Ok(Some("a.b.c".into())));
        assert_eq!(parse(" \n"), Ok(None));
        assert!(parse("# mine\na.b.c").unwrap_err().contains("one line"));
    }

    #[cfg(unix)]
    #[test]
    fn a_token_from_a_pipe_serves_every_connection() {
        use std::io::Write as _;
        use std::os::fd::AsRawFd as _;
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all("\u{feff}a.b.c\r\n".as_bytes()).unwrap();
        drop(writer);
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        for _ in 0..2 {
            assert_eq!(read(&path).unwrap().as_deref(), Some("a.b.c"));
        }
    }
}
