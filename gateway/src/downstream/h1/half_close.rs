//! Disconnect detection for a client that half-closes while waiting for its response.
//!
//! `nc -N` and some scripts half-close and still expect the response. They are indistinguishable from a disconnected
//! client until a write triggers a reset, so one that has probably left is probed with the first bytes of its response.

use std::future::{Future as _, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use piko_net::Conn;
use pingora_error::{Error, ErrorType};
use tokio::time::{Instant, Sleep, sleep};

use super::response::ResponseWriter;
use crate::downstream::conn::has_ended;

/// How often a half-closed connection is polled. No readiness event arrives after EOF has been read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time without response progress after which a client counts as disconnected. It is generous, because a client
/// that did not request keep-alive may half-close right away.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle timeout of a keep-alive client, whose EOF almost always means a disconnect, as with browsers.
const IDLE_TIMEOUT_KEEP_ALIVE: Duration = Duration::from_secs(1);
/// A script half-closes within this time of its request. A later EOF suggests that the client has timed out.
pub(crate) const PROMPT_EOF: Duration = Duration::from_millis(100);
/// The delay before the first probe after a prompt EOF, since some scripts expect the status line in a single read.
const PROMPT_EOF_PROBE_DELAY: Duration = Duration::from_secs(2);
/// The probes of [`is_closed`], which together leave time for a round trip. A client that stays is delayed this long.
const IMMEDIATE_PROBES: usize = 3;
const IMMEDIATE_PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the request whose client is watched.
pub(super) struct Watched {
    pub(super) wants_keep_alive: bool,
    /// The time since which the client has been waiting, or `None` if the method is safe. A TCP connection counts as a
    /// `GET`.
    pub(super) unsafe_since: Option<Instant>,
    pub(super) wait: Wait,
}

/// What a client is waiting for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// The node itself holds the request up, which is never a reason to time out.
    ForNode,
    /// The client waits for its response, of which `sent` body bytes have been sent.
    ForResponse { sent: usize },
}

impl Watched {
    /// Returns when to probe a client whose FIN arrived at `ended_at`, or `None` if it is not to be probed.
    fn first_probe(&self, ended_at: Instant) -> Option<Instant> {
        if self.wants_keep_alive {
            return match self.wait {
                Wait::ForNode => Some(ended_at),
                // The short idle timeout of a keep-alive client is just as quick as a probe.
                Wait::ForResponse { .. } => None,
            };
        }
        let is_prompt = ended_at < self.unsafe_since? + PROMPT_EOF;
        Some(if is_prompt { ended_at + PROMPT_EOF_PROBE_DELAY } else { ended_at })
    }
}

/// A watch that polls a half-closed connection for signs of a disconnect.
pub(super) struct HalfClosedWatch {
    timer: Pin<Box<Sleep>>,
    /// The time when the FIN was noticed.
    ended_at: Option<Instant>,
    /// The latest [`Watched::wait`]. Any change of it counts as progress.
    wait: Wait,
    progressed_at: Instant,
    /// The number of probes so far.
    probes: u64,
    next_probe: Instant,
}

impl HalfClosedWatch {
    /// Starts watching, either after EOF was read or while unread input may hide one. In the latter case, the socket's
    /// readiness still reports the FIN.
    pub(super) fn new(conn: &Conn, has_read_eof: bool) -> HalfClosedWatch {
        let now = Instant::now();
        HalfClosedWatch {
            timer: Box::pin(sleep(CHECK_INTERVAL)),
            ended_at: (has_read_eof || has_ended(conn.io().tcp())).then_some(now),
            wait: Wait::ForResponse { sent: 0 },
            progressed_at: now,
            probes: 0,
            next_probe: now,
        }
    }

    pub(super) fn has_seen_fin(&self) -> bool {
        self.ended_at.is_some()
    }

    /// Polls until the client has reset the connection, or the response has made no progress for too long.
    pub(super) fn poll_disconnect(
        &mut self,
        conn: &mut Conn,
        response: &mut ResponseWriter,
        request: &Watched,
        cx: &mut Context<'_>,
    ) -> Poll<Box<Error>> {
        if self.wait != request.wait {
            self.wait = request.wait;
            self.progressed_at = Instant::now();
        }

        loop {
            let check = self.timer.as_mut().poll(cx);
            let awaits_probe_result = self.probes > 0 && !response.begun;
            // Nothing reads the socket after EOF, so a reset only shows up here.
            if (check.is_ready() || awaits_probe_result)
                && let Ok(Some(error)) | Err(error) = conn.io().tcp().take_error()
            {
                return Poll::Ready(disconnect_error(&error));
            }
            ready!(check);

            let now = Instant::now();
            self.timer.as_mut().reset(now + CHECK_INTERVAL);
            if self.ended_at.is_none() && has_ended(conn.io().tcp()) {
                self.ended_at = Some(now);
            }
            let Some(ended_at) = self.ended_at else { continue };

            let timeout = if request.wants_keep_alive { IDLE_TIMEOUT_KEEP_ALIVE } else { IDLE_TIMEOUT };
            if request.wait != Wait::ForNode && now >= ended_at.max(self.progressed_at) + timeout {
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

/// Probes a client whose FIN has arrived, and returns whether it responds with a reset.
pub(super) async fn is_closed(conn: &mut Conn, response: &mut ResponseWriter) -> bool {
    for _ in 0..IMMEDIATE_PROBES {
        if poll_fn(|cx| response.poll_probe(conn, cx)).await.is_err() {
            return true;
        }
        sleep(IMMEDIATE_PROBE_INTERVAL).await;
        if !matches!(conn.io().tcp().take_error(), Ok(None)) {
            return true;
        }
    }
    false
}

/// Returns the error for a request whose client disconnected.
pub(crate) fn disconnect_error(reason: &dyn std::fmt::Display) -> Box<Error> {
    Error::explain(ErrorType::ConnectionClosed, format!("client disconnected: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_half_closes_with_its_request_is_probed_late_or_never() {
        let now = Instant::now();
        let script = |unsafe_since| Watched { wants_keep_alive: false, unsafe_since, wait: Wait::ForNode };
        assert_eq!(script(None).first_probe(now + PROMPT_EOF), None);
        assert_eq!(script(Some(now)).first_probe(now), Some(now + PROMPT_EOF_PROBE_DELAY));
        assert_eq!(script(Some(now)).first_probe(now + PROMPT_EOF), Some(now + PROMPT_EOF));
    }
}
