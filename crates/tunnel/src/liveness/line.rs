//! The state of one connection as its PINGs show it, for the tasks that use the connection.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed, Ordering::SeqCst};
use std::task::Waker;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Whether a connection is suspended, and how long its queues are.
#[derive(Debug, Default)]
pub struct Line {
    suspended: AtomicBool,
    wants_ping: AtomicBool,
    state: Mutex<State>,
    changed: Notify,
    driver: AtomicWaker,
}

#[derive(Debug, Default)]
struct State {
    /// When the last acknowledged PING was sent.
    acknowledged: Option<Instant>,
    min_rtt: Option<Duration>,
    request: PingRequest,
    is_closed: bool,
}

/// What the connection's driver learns with a request for a PING.
#[derive(Debug, Default)]
pub(super) struct PingRequest {
    /// The deadline of [`Line::probe`].
    pub(super) probe: Option<Instant>,
    /// Set for as long as the session has no connection.
    pub(super) resume_by: Option<Instant>,
    pub(super) was_resumed: bool,
}

impl Line {
    /// Whether a PING is overdue or the connection is lost. Open streams are kept, but new ones should go elsewhere.
    pub fn is_suspended(&self) -> bool {
        self.suspended.load(Relaxed)
    }

    /// Waits until [`Line::is_suspended`] has this value. Cancel safe.
    pub fn until_suspended(&self, suspended: bool) -> impl Future<Output = ()> {
        self.until(move |line| line.is_suspended() == suspended)
    }

    /// Whether the connection has ended, so that only resuming can end the suspension.
    pub fn is_disconnected(&self) -> bool {
        self.state.lock().request.resume_by.is_some()
    }

    pub(crate) fn set_disconnected(&self, timeout: Duration) {
        self.state.lock().request.resume_by = Some(Instant::now() + timeout);
        self.set_suspended(true);
        self.request_ping();
    }

    pub(crate) fn set_resumed(&self) {
        self.state.lock().request = PingRequest { was_resumed: true, ..PingRequest::default() };
        self.set_suspended(false);
        self.request_ping();
    }

    /// Sends a PING, and suspends the connection unless something arrives within `timeout`.
    pub fn probe(&self, timeout: Duration) {
        self.state.lock().request.probe = Some(Instant::now() + timeout);
        self.request_ping();
    }

    /// The shortest round trip so far, which had the least queueing.
    pub fn min_rtt(&self) -> Duration {
        self.state.lock().min_rtt.unwrap_or_default()
    }

    /// Waits until the peer has read all that was written so far, or the connection has ended. Returns by how much that
    /// exceeded the shortest round trip.
    pub async fn queueing_delay(&self) -> Duration {
        let start = Instant::now();
        self.until(|line| {
            let state = line.state.lock();
            let is_done = state.is_closed || state.acknowledged.is_some_and(|sent| sent >= start);
            if !is_done {
                line.request_ping();
            }
            is_done
        })
        .await;
        start.elapsed().saturating_sub(self.min_rtt())
    }

    async fn until(&self, condition: impl Fn(&Line) -> bool) {
        loop {
            // Created before the check, so that a change in between is not missed.
            let changed = self.changed.notified();
            if condition(self) {
                return;
            }
            changed.await;
        }
    }

    /// Sends a PING with the usual timeout, unless one is outstanding.
    pub fn request_ping(&self) {
        self.wants_ping.store(true, SeqCst);
        self.driver.wake();
    }

    pub(super) fn take_request(&self, driver: &Waker) -> Option<PingRequest> {
        self.driver.register(driver);
        (self.wants_ping.load(SeqCst) && self.wants_ping.swap(false, SeqCst)).then(|| {
            let request = &mut self.state.lock().request;
            std::mem::replace(request, PingRequest { resume_by: request.resume_by, ..PingRequest::default() })
        })
    }

    pub(crate) fn record_rtt(&self, rtt: Duration) {
        let min_rtt = &mut self.state.lock().min_rtt;
        *min_rtt = Some(min_rtt.map_or(rtt, |min| min.min(rtt)));
    }

    pub(super) fn acknowledge(&self, sent: Instant) {
        self.state.lock().acknowledged = Some(sent);
        self.set_suspended(false);
    }

    pub(super) fn set_suspended(&self, suspended: bool) {
        let state = self.state.lock();
        self.suspended.store(suspended || state.request.resume_by.is_some(), Relaxed);
        drop(state);
        self.changed.notify_waiters();
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        // The waker would keep the memory of the driver's task.
        self.driver.take();
        self.changed.notify_waiters();
    }
}
