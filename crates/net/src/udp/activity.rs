//! The traffic of one UDP flow, which decides when it expires and whether it may be evicted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// How long after its last datagram a flow that is in use cannot be evicted. Otherwise an overloaded port would evict
/// every query before its reply, and a flood would interrupt every call.
pub(super) const MIN_IDLE: Duration = Duration::from_secs(1);

/// The record of a flow's datagrams.
pub struct Activity {
    started: Instant,
    last: Mutex<Instant>,
    is_open: AtomicBool,
    has_reply: AtomicBool,
    /// Whether any flow of the port has had a reply. A one-way service, such as syslog, sends none to wait for.
    port_has_reply: Arc<AtomicBool>,
}

impl Activity {
    pub(super) fn new(port_has_reply: Arc<AtomicBool>) -> Activity {
        let started = Instant::now();
        let is_open = AtomicBool::new(false);
        let has_reply = AtomicBool::new(false);
        Activity { started, last: Mutex::new(started), is_open, has_reply, port_has_reply }
    }

    /// Records that the flow was admitted, and its first datagram is on its way to the service.
    pub fn opened(&self) {
        self.is_open.store(true, Relaxed);
    }

    /// Records a datagram from the client.
    pub fn received(&self) {
        *self.last.lock() = Instant::now();
    }

    /// Records a datagram to the client.
    pub fn replied(&self) {
        *self.last.lock() = Instant::now();
        self.has_reply.store(true, Relaxed);
        self.port_has_reply.store(true, Relaxed);
    }

    /// Waits until there has been no datagram in either direction for `timeout`.
    pub async fn idle(&self, timeout: Duration) {
        while self.last().elapsed() < timeout {
            sleep_until(self.last() + timeout).await;
        }
    }

    pub(super) fn last(&self) -> Instant {
        *self.last.lock()
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    /// Whether the flow has just been active, and is also still opening, awaiting a reply, or older than one short
    /// exchange.
    pub(super) fn is_in_use(&self) -> bool {
        let awaits_reply = !self.has_reply.load(Relaxed) && self.port_has_reply.load(Relaxed);
        let last = self.last();
        last.elapsed() < MIN_IDLE && (!self.is_open() || awaits_reply || last - self.started >= MIN_IDLE)
    }
}
