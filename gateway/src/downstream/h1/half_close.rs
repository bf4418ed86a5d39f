//! Disconnect detection for a client that half-closes while waiting for its response.
//!
//! `nc -N` and some scripts half-close and still expect the response. They are indistinguishable from a disconnected
//! client until a write triggers a reset, so one that has probably left is probed with the first bytes of its response.

use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use piko_net::Conn;
use pingora_error::{Error, ErrorType};
use tokio::io::{Interest, Ready};
use tokio::time::{Instant, Sleep, sleep};

use super::response::ResponseWriter;

/// Polling interval. No readiness event arrives after EOF has been read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time without response progress before a client counts as disconnected. Generous, because a client that did not
/// request keep-alive may half-close right away.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for a keep-alive client, whose EOF almost always means a disconnect, as with browsers.
const IDLE_TIMEOUT_KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A script half-closes within this time of its request. A later EOF suggests that the client has timed out.
const PROMPT_EOF: Duration = Duration::from_millis(100);
/// Delay before the first probe after a prompt EOF, since some scripts expect the status line in a single read.
const PROMPT_EOF_PROBE_DELAY: Duration = Duration::from_secs(2);

/// The state of the request whose client is watched.
pub(super) struct Watched {
    pub(super) wants_keep_alive: bool,
    /// Since when the client has been waiting, unless the method is safe. A TCP connection counts as a `GET`.
    pub(super) write_since: Option<Instant>,
    /// Response bytes sent. `None` while the node itself holds the request up, which is never a reason to time out.
    pub(super) sent: Option<usize>,
}

impl Watched {
    /// When to probe a client whose FIN arrived at `ended_at`, if at all.
    fn first_probe(&self, ended_at: Instant) -> Option<Instant> {
        if self.wants_keep_alive {
            // Otherwise its idle timeout is just as quick.
            return self.sent.is_none().then_some(ended_at);
        }
        let is_prompt = ended_at < self.write_since? + PROMPT_EOF;
        Some(if is_prompt { ended_at + PROMPT_EOF_PROBE_DELAY } else { ended_at })
    }
}

/// Polls a half-closed connection for signs of a disconnect.
pub(super) struct HalfClosedWatch {
    timer: Pin<Box<Sleep>>,
    /// When the FIN was noticed.
    ended_at: Option<Instant>,
    /// The latest [`Watched::sent`], and when it changed.
    progress: (Option<usize>, Instant),
    probes: u64,
    next_probe: Instant,
}

impl HalfClosedWatch {
    /// Starts watching after EOF, or before one that would be behind unread input. Socket readiness still reports that.
    pub(super) fn new(conn: &Conn, has_read_eof: bool) -> HalfClosedWatch {
        let now = Instant::now();
        HalfClosedWatch {
            timer: Box::pin(sleep(CHECK_INTERVAL)),
            ended_at: (has_read_eof || has_ended(conn)).then_some(now),
            progress: (Some(0), now),
            probes: 0,
            next_probe: now,
        }
    }

    pub(super) fn has_seen_fin(&self) -> bool {
        self.ended_at.is_some()
    }

    /// Ready when the client has reset the connection, or the response has made no progress for too long.
    pub(super) fn poll_disconnect(
        &mut self,
        conn: &mut Conn,
        response: &mut ResponseWriter,
        request: &Watched,
        cx: &mut Context<'_>,
    ) -> Poll<Box<Error>> {
        if self.progress.0 != request.sent {
            self.progress = (request.sent, Instant::now());
        }
        loop {
            let check = self.timer.as_mut().poll(cx);
            // Nothing reads the socket after EOF, so a reset only shows up here.
            if (check.is_ready() || self.probes > 0 && !response.begun)
                && let Ok(Some(error)) | Err(error) = conn.io().tcp().take_error()
            {
                return Poll::Ready(disconnect_error(&error));
            }
            ready!(check);
            let now = Instant::now();
            self.timer.as_mut().reset(now + CHECK_INTERVAL);
            self.ended_at = self.ended_at.or_else(|| has_ended(conn).then_some(now));
            let Some(ended_at) = self.ended_at else { continue };
            let timeout = if request.wants_keep_alive { IDLE_TIMEOUT_KEEP_ALIVE } else { IDLE_TIMEOUT };
            if request.sent.is_some() && now >= ended_at.max(self.progress.1) + timeout {
                return Poll::Ready(disconnect_error(&"half-closed with no response progress"));
            }
            if request.first_probe(ended_at).is_some_and(|first| now >= first.max(self.next_probe)) {
                // The backoff spreads the nine bytes that can be probed with over `IDLE_TIMEOUT`.
                self.next_probe = now + Duration::from_secs(self.probes);
                self.probes += 1;
                if let Poll::Ready(Err(error)) = response.poll_probe(conn, cx) {
                    return Poll::Ready(disconnect_error(&error));
                }
            }
        }
    }
}

/// Whether the client's FIN has arrived, even if EOF has not been read.
fn has_ended(conn: &Conn) -> bool {
    let ready = conn.io().tcp().ready(Interest::READABLE).now_or_never();
    ready.and_then(Result::ok).is_some_and(Ready::is_read_closed)
}

/// The error for a request whose client disconnected.
pub(crate) fn disconnect_error(reason: &dyn std::fmt::Display) -> Box<Error> {
    Error::explain(ErrorType::ConnectionClosed, format!("client disconnected: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_half_closes_with_its_request_is_probed_late_or_never() {
        let now = Instant::now();
        let script = |write_since| Watched { wants_keep_alive: false, write_since, sent: None };
        assert_eq!(script(None).first_probe(now + PROMPT_EOF), None);
        assert_eq!(script(Some(now)).first_probe(now), Some(now + PROMPT_EOF_PROBE_DELAY));
        assert_eq!(script(Some(now)).first_probe(now + PROMPT_EOF), Some(now + PROMPT_EOF));
    }
}
