//! The demand on a connection: requests that wait for a response, and writes that wait for the socket.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::backlog::Timestamps;
use super::lifecycle::Counters;
use super::rtt::RoundTrip;

/// The counters that a tunnel's openers, its byte stream and its maintenance share.
#[derive(Debug, Default)]
pub(crate) struct Load {
    waiting: AtomicUsize,
    requests: AtomicU64,
    /// Whether the underlying connection is blocking writes.
    is_full: AtomicBool,
    /// How often a full connection has become writable again.
    drained: AtomicU64,
    pub(crate) round_trip: RoundTrip,
    /// The state for adding timestamps to requests. It is set only if the peer reads them.
    pub(crate) timestamps: OnceLock<Timestamps>,
}

/// A guard that counts a request as waiting for its response head until it is dropped.
pub struct Waiting(Arc<Load>);

impl Load {
    pub(crate) fn wait(self: &Arc<Self>) -> Waiting {
        self.waiting.fetch_add(1, Relaxed);
        self.requests.fetch_add(1, Relaxed);
        Waiting(self.clone())
    }

    /// Returns the number of requests that wait for their response head.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// Returns the number of requests so far.
    pub(crate) fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }

    /// Records whether the last write returned `Pending`.
    pub(crate) fn set_full(&self, full: bool) {
        if self.is_full.load(Relaxed) != full {
            self.is_full.store(full, Relaxed);
            self.drained.fetch_add(u64::from(!full), Relaxed);
        }
    }

    pub(crate) fn counters(&self, received: u64) -> Counters {
        let is_waiting = self.waiting() > 0;
        Counters { received, requests: self.requests(), drained: self.drained.load(Relaxed), is_waiting }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
