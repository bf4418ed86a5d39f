//! Disconnect detection for a client that half-closes while waiting for its response.
//!
//! `nc -N` and some scripts half-close and still expect the response. They are indistinguishable from a disconnected
//! client until a write triggers a reset, so a client whose request has side effects is probed with the first bytes of
//! its response.

use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use piko_net::Conn;
use pingora_error::{Error, ErrorType};
use tokio::io::{Interest, Ready};
use tokio::time::{Sleep, sleep};

use super::response::ResponseWriter;

/// Polling interval. No readiness event arrives after EOF has been read.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks without response progress before a client counts as disconnected. Generous, because a client that did not
/// request keep-alive may half-close right away.
const MAX_IDLE_CHECKS: u32 = 60;
/// The same for a keep-alive client, whose EOF almost always means a disconnect, as with browsers.
const MAX_IDLE_CHECKS_KEEP_ALIVE: u32 = 2;

/// Polls a half-closed connection for signs of a disconnect.
pub(crate) struct HalfClosedWatch {
    timer: Pin<Box<Sleep>>,
    /// Bytes sent as of the last check.
    sent: usize,
    /// Consecutive checks without progress.
    idle_checks: u32,
    wants_keep_alive: bool,
    /// EOF has been read.
    ended: bool,
}

impl HalfClosedWatch {
    /// Starts watching after EOF. `sent` is the number of response bytes sent so far.
    pub(crate) fn new(wants_keep_alive: bool, sent: usize) -> HalfClosedWatch {
        HalfClosedWatch {
            timer: Box::pin(sleep(CHECK_INTERVAL)),
            sent,
            idle_checks: 0,
            wants_keep_alive,
            ended: true,
        }
    }

    /// Starts watching a client whose EOF would be behind unread input. Socket readiness still reports it.
    pub(crate) fn with_unread_input(wants_keep_alive: bool, sent: usize) -> HalfClosedWatch {
        HalfClosedWatch { ended: false, ..HalfClosedWatch::new(wants_keep_alive, sent) }
    }

    /// Ready when the client has reset the connection, or the response has made no progress for too long. `probed` is the
    /// response to probe with, if any.
    pub(crate) fn poll_disconnect(
        &mut self,
        conn: &mut Conn,
        mut probed: Option<&mut ResponseWriter>,
        cx: &mut Context<'_>,
        sent: usize,
    ) -> Poll<Box<Error>> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            // Nothing reads the socket after EOF, so a reset only shows up here.
            if let Ok(Some(error)) | Err(error) = conn.io().tcp().take_error() {
                return Poll::Ready(disconnect_error(&error));
            }
            let ended = self.ended || has_ended(conn);
            self.idle_checks = if ended && sent == self.sent { self.idle_checks + 1 } else { 0 };
            self.sent = sent;
            let max_idle_checks =
                if self.wants_keep_alive { MAX_IDLE_CHECKS_KEEP_ALIVE } else { MAX_IDLE_CHECKS };
            if self.idle_checks >= max_idle_checks {
                return Poll::Ready(disconnect_error(&"half-closed with no response progress"));
            }
            if let Some(response) = probed.as_mut().filter(|_| ended && !self.wants_keep_alive)
                && let Poll::Ready(Err(error)) = response.poll_probe(conn, cx)
            {
                return Poll::Ready(disconnect_error(&error));
            }
            self.timer = Box::pin(sleep(CHECK_INTERVAL));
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
