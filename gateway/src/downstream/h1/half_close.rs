//! A client that has ended its side while its answer is awaited: `nc -N` and old scripts, which want that answer, and
//! all those who have gone. They look alike until the client's system refuses bytes.

use std::future::Future as _;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use piko_net::Conn;
use pingora_error::{Error, ErrorType};
use tokio::io::{Interest, Ready};
use tokio::time::{Sleep, sleep};

/// How often its socket is looked at: nothing wakes a reader that has read the end.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client that said it would ask nothing more may well end its side at once. Without a byte for it in so many looks,
/// it is taken for gone.
const MAX_IDLE_CHECKS: u32 = 30;
/// One that wanted its connection kept, which it has no use for now, has most likely gone: browsers do so.
const MAX_IDLE_CHECKS_KEEP_ALIVE: u32 = 1;

/// The watch on such a client.
pub(crate) struct HalfClosedWatch {
    timer: Pin<Box<Sleep>>,
    /// What was sent at the last look, bytes.
    sent: usize,
    /// How many looks have seen nothing sent since.
    idle_checks: u32,
    max_idle_checks: u32,
    /// Its end was read.
    ended: bool,
}

impl HalfClosedWatch {
    /// `keeps`: it had asked to keep the connection. `sent`: bytes so far.
    pub(crate) fn new(wants_keep_alive: bool, sent: usize) -> HalfClosedWatch {
        let max_idle_checks = if wants_keep_alive { MAX_IDLE_CHECKS_KEEP_ALIVE } else { MAX_IDLE_CHECKS };
        HalfClosedWatch { timer: Box::pin(sleep(CHECK_INTERVAL)), sent, idle_checks: 0, max_idle_checks, ended: true }
    }

    /// For one whose end would come behind bytes that are not read now. Its system tells of it all the same.
    pub(crate) fn with_unread_input(sent: usize) -> HalfClosedWatch {
        HalfClosedWatch { ended: false, ..HalfClosedWatch::new(false, sent) }
    }

    /// Ready when it has refused what it was sent, or was sent nothing for too long.
    pub(crate) fn poll_disconnect(&mut self, conn: &Conn, cx: &mut Context<'_>, sent: usize) -> Poll<Box<Error>> {
        // Each turn waits.
        loop {
            ready!(self.timer.as_mut().poll(cx));
            // A reset shows only here: its end was read, so nothing reads the socket any more.
            if let Ok(Some(error)) | Err(error) = conn.io().tcp().take_error() {
                return Poll::Ready(disconnect_error(&error));
            }
            let ended = self.ended || has_ended(conn);
            self.idle_checks = if ended && sent == self.sent { self.idle_checks + 1 } else { 0 };
            self.sent = sent;
            if self.idle_checks >= self.max_idle_checks {
                return Poll::Ready(disconnect_error(&"it has ended its side, and there is nothing to send"));
            }
            self.timer = Box::pin(sleep(CHECK_INTERVAL));
        }
    }
}

/// Has its end arrived, whether it was read or not?
fn has_ended(conn: &Conn) -> bool {
    let ready = conn.io().tcp().ready(Interest::READABLE).now_or_never();
    ready.and_then(Result::ok).is_some_and(Ready::is_read_closed)
}

/// Why a request ends with its client.
pub(crate) fn disconnect_error(reason: &dyn std::fmt::Display) -> Box<Error> {
    Error::explain(ErrorType::ConnectionClosed, format!("the client is gone: {reason}"))
}
