//! The demand on a connection: requests that wait for a response, and writes that wait for the socket.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::backlog::Timestamps;
use super::lifecycle::Counters;
use super::rtt::RoundTrip;

/// Shared by a tunnel's openers, its byte stream and its maintenance.
#[derive(Debug, Default)]
pub(crate) struct Load {
    waiting: AtomicUsize,
    requests: AtomicU64,
    /// Whether the underlying connection is blocking writes.
    is_full: AtomicBool,
    drained: AtomicU64,
    pub(crate) round_trip: RoundTrip,
    /// Set if the peer reads them.
    pub(crate) timestamps: OnceLock<Timestamps>,
}

/// Guard that counts a request as waiting for its response head until dropped.
pub struct Waiting(Arc<Load>);

impl Load {
    pub(crate) fn wait(self: &Arc<Self>) -> Waiting {
        self.waiting.fetch_add(1, Relaxed);
        self.requests.fetch_add(1, Relaxed);
        Waiting(self.clone())
    }

    /// The requests that wait now, and all so far.
    pub(crate) fn requests(&self) -> (usize, u64) {
        (self.waiting.load(Relaxed), self.requests.load(Relaxed))
    }

    /// Records whether the last write returned `Pending`.
    pub(crate) fn set_full(&self, full: bool) {
        if self.is_full.load(Relaxed) != full {
            self.is_full.store(full, Relaxed);
            self.drained.fetch_add(u64::from(!full), Relaxed);
        }
    }

    pub(crate) fn counters(&self, received: u64) -> Counters {
        let (waiting, requests) = self.requests();
        Counters { received, drained: self.drained.load(Relaxed), requests, is_waiting: waiting > 0 }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
