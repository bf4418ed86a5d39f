//! Until when a connection waits for what, and what becomes of it then.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite as _;
use tokio::time::{Instant, Sleep, sleep_until};

use super::Conn;
use crate::http2::Code;
use crate::limiter::ConnState;
use crate::stats::Reason;

/// Told to a client in the middle of a head.
const REQUEST_TIMEOUT: &[u8] =
    b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

impl Conn {
    /// Until when the next bytes have to come, and what it is called when they do not.
    pub(super) fn read_deadline(&self) -> Option<(Instant, Reason)> {
        let head = |since| Some((since + self.limits.head?, Reason::SlowHead));
        let idle = |since| Some((since + self.limits.idle?, Reason::Idle));
        let (state, since) = self.permit.state();
        match (&self.http2, state) {
            (_, ConnState::Aborted) => None,
            (Some(http2), _) if http2.partial_head_since().is_some() => head(http2.partial_head_since()?),
            // The preface asks for nothing: up to the first request, the limit of a head holds.
            (Some(http2), _) if !http2.has_request() => head(since),
            (Some(_), ConnState::Idle) => idle(since),
            (Some(_), _) => None,
            (None, ConnState::New | ConnState::Head) => head(since),
            (None, ConnState::Idle) => idle(since),
            // Bodies and answers have limits of their own, kept where they are moved.
            (None, ConnState::Busy) => None,
        }
    }

    /// The reader's deadline has passed.
    pub(super) fn end(&mut self, reason: Reason, cx: &mut Context<'_>) {
        self.permit.counts().record(reason, &self.from.ip());
        if self.http2.is_some() {
            return self.go_away(Code::NoError, reason.as_str(), cx);
        }
        // A client that has sent nothing would take the 408 for the answer to its first request.
        if self.limits.http && reason == Reason::SlowHead && self.received > 0 {
            if let Poll::Ready(Ok(sent)) = Pin::new(&mut self.io).poll_write(cx, REQUEST_TIMEOUT) {
                self.sent += sent as u64;
            }
            let _ = Pin::new(&mut self.io).poll_flush(cx);
            self.discard_writes = true;
        }
        self.read_ended = true;
    }

    /// Has bytes waited too long to be written? To be asked whenever they wait.
    pub(super) fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let Some(limit) = self.limits.write else { return Poll::Pending };
        let until = *self.stalled.get_or_insert_with(Instant::now) + limit;
        ready!(poll_until(&mut self.write_timer, until, cx));
        self.permit.counts().record(Reason::WriteStall, &self.from.ip());
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the client reads nothing"))
    }
}

/// Ready at `until`. The timer is moved only where it would be late: most requests leave it as it is.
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
        // It may have been set for an earlier deadline, which has moved on since.
        if Instant::now() >= until {
            return Poll::Ready(());
        }
        timer.as_mut().reset(until);
    }
    Poll::Pending
}
