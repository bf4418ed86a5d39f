//! Pacing of one direction of a body or byte stream to its bandwidth limits.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::bandwidth::Throttle;

/// Releases a chunk in parts, each when every limit allows it.
pub(crate) struct Pacer {
    throttles: Vec<Throttle>,
    reserve: fn(&Throttle, usize) -> Duration,
    pending: Bytes,
    /// When the next part may be sent, once it has been reserved.
    due: Option<Instant>,
}

impl Pacer {
    /// Returns `None` if there is no limit. `reserve` is [`Throttle::upload`] or [`Throttle::download`].
    pub(crate) fn new(
        throttles: &[Throttle],
        reserve: fn(&Throttle, usize) -> Duration,
    ) -> Option<Box<Pacer>> {
        (!throttles.is_empty()).then(|| {
            Box::new(Pacer { throttles: throttles.to_vec(), reserve, pending: Bytes::new(), due: None })
        })
    }

    /// Starts on a chunk. The previous one must have been released.
    pub(crate) fn push(&mut self, chunk: Bytes) {
        self.pending = chunk;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// The next part of the chunk. Cancel safe.
    pub(crate) async fn next(&mut self) -> Bytes {
        let length = self.throttles.iter().map(Throttle::max_chunk).fold(self.pending.len(), usize::min);
        let delay = || {
            self.throttles.iter().map(|throttle| (self.reserve)(throttle, length)).max().unwrap_or_default()
        };
        let due = self.due.unwrap_or_else(|| Instant::now() + delay());
        self.due = Some(due);
        if due > Instant::now() {
            sleep_until(due).await;
        }
        self.due = None;
        self.pending.split_to(length)
    }
}
