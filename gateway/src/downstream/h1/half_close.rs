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
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A client that said it would ask nothing more may well end its side at once. Without a byte for it in so many looks,
/// it is taken for gone.
const PATIENCE: u32 = 30;
/// One that wanted its connection kept, which it has no use for now, has most likely gone: browsers do so.
const LITTLE_PATIENCE: u32 = 1;

/// The watch on such a client.
pub(crate) struct HalfClosedWatch {
    look: Pin<Box<Sleep>>,
    /// What was sent at the last look, bytes.
    sent: usize,
    /// How many looks have seen nothing sent since.
    looks: u32,
    patience: u32,
    /// Its end was read.
    ended: bool,
}

impl HalfClosedWatch {
    /// `keeps`: it had asked to keep the connection. `sent`: bytes so far.
    pub(crate) fn new(keeps: bool, sent: usize) -> HalfClosedWatch {
        let patience = if keeps { LITTLE_PATIENCE } else { PATIENCE };
        HalfClosedWatch { look: Box::pin(sleep(LOOK_EVERY)), sent, looks: 0, patience, ended: true }
    }

    /// For one whose end would come behind bytes that are not read now. Its system tells of it all the same.
    pub(crate) fn behind_bytes(sent: usize) -> HalfClosedWatch {
        HalfClosedWatch { ended: false, ..HalfClosedWatch::new(false, sent) }
    }

    /// Ready when it has refused what it was sent, or was sent nothing for too long.
    pub(crate) fn poll_gone(&mut self, conn: &Conn, cx: &mut Context<'_>, sent: usize) -> Poll<Box<Error>> {
        // Each turn waits.
        loop {
            ready!(self.look.as_mut().poll(cx));
            // A reset shows only here: its end was read, so nothing reads the socket any more.
            if let Ok(Some(error)) | Err(error) = conn.io().tcp().take_error() {
                return Poll::Ready(gone(&error));
            }
            let ended = self.ended || has_ended(conn);
            self.looks = if ended && sent == self.sent { self.looks + 1 } else { 0 };
            self.sent = sent;
            if self.looks >= self.patience {
                return Poll::Ready(gone(&"it has ended its side, and there is nothing to send"));
            }
            self.look = Box::pin(sleep(LOOK_EVERY));
        }
    }
}

/// Has its end arrived, whether it was read or not?
fn has_ended(conn: &Conn) -> bool {
    let ready = conn.io().tcp().ready(Interest::READABLE).now_or_never();
    ready.and_then(Result::ok).is_some_and(Ready::is_read_closed)
}

/// Why a request ends with its client.
pub(crate) fn gone(why: &dyn std::fmt::Display) -> Box<Error> {
    Error::explain(ErrorType::ConnectionClosed, format!("the client is gone: {why}"))
}
