//! The hold on the end of a request body that began before an outage. With that end, the service could complete a write
//! that the node has retried or canceled meanwhile.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::Reason;
use tokio::time::Instant;

use crate::flow::windows::Windows;
use crate::liveness::backlog::until_crossed;
use crate::liveness::lifecycle::SILENCE;
use crate::liveness::line::Line;

/// A chunk, or `None` for the end of the data.
type End = Result<Option<Bytes>, h2::Error>;

/// The state of one request body that is still arriving.
pub(super) struct BodyHold {
    since: Instant,
    /// What is left of the `Content-Length`. The receiver counts only the bodies that h2 does not.
    remaining: Option<u64>,
    /// The wait for a possible reset, which then yields the held end.
    held: Option<Pin<Box<dyn Future<Output = End> + Send + Sync>>>,
}

impl BodyHold {
    pub(super) fn new(length: Option<u64>, now: Instant) -> BodyHold {
        BodyHold { since: now, remaining: length, held: None }
    }

    /// Counts a chunk, and returns whether it completes the body. For a body without a length, `has_ended` decides.
    pub(super) fn is_last(&mut self, chunk: &[u8], has_ended: impl FnOnce() -> bool) -> bool {
        self.remaining = self.remaining.map(|left| left.saturating_sub(chunk.len() as u64));
        self.remaining.map_or_else(has_ended, |left| left == 0)
    }

    /// Returns whether the line that carries the body has had a silence since the body began.
    pub(super) fn has_met_outage(&self, line: &Line) -> bool {
        line.is_suspended() || line.silence_end() >= self.since + SILENCE
    }

    /// Keeps the end until a reset would have arrived on the request's own connection.
    pub(super) fn hold(&mut self, end: Option<Bytes>, windows: Arc<Windows>) {
        self.held = Some(Box::pin(async move {
            until_crossed(windows.line(), || windows.received()).await;
            // Only the stream's sending half reports a reset after the end, and its owner may poll that second.
            tokio::task::yield_now().await;
            if windows.line().link().is_closed() { Err(Reason::CANCEL.into()) } else { Ok(end) }
        }));
    }

    /// Returns the end once it may pass, or `None` if nothing is held.
    pub(super) fn poll_release(&mut self, cx: &mut Context<'_>) -> Poll<Option<End>> {
        let Some(held) = &mut self.held else { return Poll::Ready(None) };
        let end = ready!(held.as_mut().poll(cx));
        self.held = None;
        Poll::Ready(Some(end))
    }
}

impl std::fmt::Debug for BodyHold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BodyHold").finish_non_exhaustive()
    }
}
