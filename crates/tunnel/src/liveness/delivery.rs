//! The agent's knowledge of whether the node has received all that its streams have sent. A stream ends at the agent as
//! soon as its last bytes are queued, which on a slow link is long before they arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::time::Instant;

/// A handle through which other tasks see whether a session still has data to deliver.
#[derive(Clone, Default)]
pub struct Delivery(Arc<AtomicBool>);

impl Delivery {
    /// Returns whether a stream is open, or its last bytes may still be in transit.
    pub fn is_pending(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// The session's side of a [`Delivery`].
#[derive(Default)]
pub(crate) struct DeliveryTracker {
    pub(crate) handle: Delivery,
    flushed_at: Option<Instant>,
}

impl DeliveryTracker {
    pub(crate) fn stream_accepted(&mut self) {
        self.handle.0.store(true, Relaxed);
        self.flushed_at = None;
    }

    pub(crate) fn awaits_flush(&self) -> bool {
        self.flushed_at.is_none()
    }

    /// Records that no stream is open, and that h2 has written all their frames.
    pub(crate) fn flushed(&mut self, now: Instant) {
        self.flushed_at.get_or_insert(now);
    }

    /// Records the acknowledgment of a PING. h2 writes a PING ahead of queued frames, so only one that was sent after
    /// the flush confirms them.
    pub(crate) fn ping_acknowledged(&mut self, sent_at: Instant) {
        if self.flushed_at.is_some_and(|flushed_at| sent_at > flushed_at) {
            self.handle.0.store(false, Relaxed);
        }
    }
}
