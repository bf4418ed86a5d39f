//! The byte counts of one connection, or of all tunnels that share their settings.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The bytes transferred over tunnels, including HTTP/2 framing and excluding TLS overhead.
#[derive(Debug, Default)]
pub struct ByteCounters {
    received: AtomicU64,
    sent: AtomicU64,
}

impl ByteCounters {
    /// Returns the received and sent totals with their metric labels.
    pub fn by_direction(&self) -> [(&'static str, u64); 2] {
        [("in", self.received.load(Relaxed)), ("out", self.sent.load(Relaxed))]
    }

    pub(crate) fn count_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn count_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    /// Adds the growth since the last call to `all`. `flushed` holds the totals at that call.
    pub(crate) fn flush_into(&self, flushed: &ByteCounters, all: &ByteCounters) {
        let flush = |own: &AtomicU64, flushed: &AtomicU64, all: &AtomicU64| {
            let total = own.load(Relaxed);
            let previous = flushed.swap(total, Relaxed);
            all.fetch_add(total - previous, Relaxed);
        };
        flush(&self.received, &flushed.received, &all.received);
        flush(&self.sent, &flushed.sent, &all.sent);
    }
}
