//! Read and write deadlines of a connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite as _;
use tokio::time::{Instant, Sleep, sleep_until};

use super::Conn;
use crate::http2::Code;
use crate::limiter::ConnState;
use crate::stats::Reason;

/// The response to a client that times out partway through a request head.
const REQUEST_TIMEOUT: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

impl Conn {
    /// Returns the deadline for the next read, and the reason to record if it expires.
    pub(super) fn read_deadline(&self) -> Option<(Instant, Reason)> {
        let head = |since| Some((since + self.limits.head?, Reason::SlowHead));
        let idle = |since| Some((since + self.limits.idle?, Reason::Idle));
        let (state, since) = self.permit.state();
        match (&self.http2, state) {
            (_, ConnState::Aborted) => None,
            (Some(http2), _) if http2.partial_head_since().is_some() => head(http2.partial_head_since()?),
            // The preface is not a request, so the head timeout applies until the first one.
            (Some(http2), _) if !http2.has_request() => head(since),
            (Some(_), ConnState::Idle) => idle(since),
            (Some(_), _) => None,
            (None, ConnState::New | ConnState::Head) => head(since),
            (None, ConnState::Idle) => idle(since),
            // Bodies and responses have their own timeouts, enforced by the code that transfers them.
            (None, ConnState::Busy | ConnState::Closing) => None,
        }
    }

    /// Ends the connection after its read deadline has expired.
    pub(super) fn end(&mut self, reason: Reason, cx: &mut Context<'_>) {
        self.permit.counts().record(reason, &self.from.ip());
        if self.http2.is_some() {
            return self.go_away(Code::NoError, reason.as_str(), cx);
        }

        // A client that has sent nothing would mistake the 408 for the response to its first request.
        if self.limits.http && reason == Reason::SlowHead && self.received > 0 {
            if let Poll::Ready(Ok(sent)) = Pin::new(&mut self.io).poll_write(cx, REQUEST_TIMEOUT) {
                self.sent += sent as u64;
            }
            let _ = Pin::new(&mut self.io).poll_flush(cx);
            self.discard_writes = true;
        }
        self.read_ended = true;
    }

    /// Returns an error once a write has been blocked for too long. Call it whenever a write returns `Pending`.
    pub(super) fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let Some(limit) = self.limits.write else { return Poll::Pending };
        let until = *self.stalled.get_or_insert_with(Instant::now) + limit;
        ready!(poll_until(&mut self.write_timer, until, cx));
        self.permit.counts().record(Reason::WriteStall, &self.from.ip());
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "write timed out: the client is not reading"))
    }
}

/// Returns `Ready` once `until` has passed. The timer is reset only if it would fire too late, so most requests do not
/// touch it.
pub(super) fn poll_until(
    timer: &mut Option<Pin<Box<Sleep>>>,
    until: Instant,
    cx: &mut Context<'_>,
) -> Poll<()> {
    let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(until)));
    if timer.deadline() > until {
        timer.as_mut().reset(until);
    }
    while timer.as_mut().poll(cx).is_ready() {
        // The timer may have been set for an earlier deadline that has since been extended.
        if Instant::now() >= until {
            return Poll::Ready(());
        }
        timer.as_mut().reset(until);
    }
    Poll::Pending
}
