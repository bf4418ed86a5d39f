//! In-place token renewal: a tunnel sends the token to its node whenever its file or the embedding program changes it.
//!
//! The first message repeats the handshake's token. It tells the node not to ask for a reconnect before expiry, and
//! covers a file that changed during the handshake. Nodes of earlier releases ignore these messages.

use std::time::Duration;

use piko_net::LogThrottle;
use piko_tunnel::control::{BearerToken, Message};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::dial::token::Source;

/// The interval between reads of the token file. Polling also works for Kubernetes volumes, which swap symbolic links.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before a refused token is sent again. The node may not have had its key yet.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The number of consecutive polls that may fail without a warning. A file is briefly missing or empty while some
/// programs replace it.
const TOLERATED_FAILURES: u32 = 1;

/// The limit on warnings about an unusable token file, which every tunnel polls.
static UNUSABLE_FILE_LOG: LogThrottle = LogThrottle::new(Duration::from_secs(600));

/// The renewal state of one tunnel.
pub(crate) struct Renewal {
    /// The source of the token, or `None` if the token cannot change.
    source: Option<watch::Receiver<Source>>,
    next_poll: Instant,
    /// The token that was last sent to the node.
    sent: Option<String>,
    /// Whether `sent` replaced an earlier token.
    changed: bool,
    /// Whether the refusal of `sent` has been logged.
    reported: bool,
    /// When to send a refused token again.
    retry_at: Option<Instant>,
    /// The number of consecutive polls at which the token file was unusable.
    failures: u32,
}

impl Renewal {
    pub(crate) fn new(mut source: Option<watch::Receiver<Source>>) -> Renewal {
        if let Some(source) = &mut source {
            source.mark_changed();
        }
        Renewal {
            source,
            next_poll: Instant::now(),
            sent: None,
            changed: false,
            reported: false,
            retry_at: None,
            failures: 0,
        }
    }

    /// Waits until there is a token to send. Cancel safe.
    pub(super) async fn next(&mut self) -> Message {
        loop {
            let Some(source) = &mut self.source else { return std::future::pending().await };
            let polls = self.retry_at.is_some() || matches!(*source.borrow(), Source::File(_));
            tokio::select! {
                changed = source.changed() => if changed.is_err() {
                    self.source = None;
                },
                () = sleep_until(self.next_poll), if polls => {}
            }
            if let Some(message) = self.poll() {
                return message;
            }
        }
    }

    /// Returns the token if the program has just replaced it. Listeners that the program adds next may need the new
    /// token.
    pub(super) fn pending(&mut self) -> Option<Message> {
        let changed = self.source.as_ref()?.has_changed().ok()?;
        if changed { self.poll() } else { None }
    }

    /// Reads the token. A file that stays unusable causes a warning, because the next sign of it would be an outage
    /// when the previous token expires.
    fn read(&mut self, source: &Source) -> Option<String> {
        let had_token_file = matches!(source, Source::File(_)) && self.sent.is_some();
        let error = match source.renewal() {
            Ok(None) if had_token_file => "the token file is empty".to_owned(),
            Ok(token) => {
                self.failures = 0;
                return token;
            }
            Err(error) => error.to_string(),
        };
        self.failures = self.failures.saturating_add(1);
        if self.failures > TOLERATED_FAILURES && UNUSABLE_FILE_LOG.should_log() {
            warn!(%error, "cannot renew the token; open tunnels keep the previous one until it expires");
        }
        None
    }

    /// Reads the token, and returns its message if it is new or due for a retry.
    fn poll(&mut self) -> Option<Message> {
        let now = Instant::now();
        self.next_poll = now + POLL_INTERVAL;
        let source = self.source.as_mut()?.borrow_and_update().clone();
        let token = self.read(&source)?;
        if self.sent.as_ref() != Some(&token) {
            self.changed = self.sent.is_some();
            self.sent = Some(token.clone());
            self.reported = false;
        } else if self.retry_at.is_none_or(|at| at > now) {
            return None;
        }
        self.retry_at = None;
        Some(Message::Renew { token: BearerToken(token) })
    }

    pub(super) fn accepted(&self) {
        if self.changed {
            info!("token renewed");
        }
    }

    pub(super) fn refused(&mut self, code: &str, reason: &str) {
        self.retry_at = Some(Instant::now() + RETRY_DELAY);
        if !self.reported {
            self.reported = true;
            warn!(code, reason, "the node refused the new token; the tunnel keeps the previous one");
        }
    }
}
