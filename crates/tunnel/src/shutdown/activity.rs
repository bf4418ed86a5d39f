//! Whether a stream is busy or idle. Its two halves report to the activity of the task that polls them.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, Method};
use parking_lot::Mutex;
use piko_wire::headers;
use tokio::time::Instant;

/// A long-lived stream is idle if it moves less than [`BUSY_BYTES`] in this time.
pub(super) const IDLE_AFTER: Duration = Duration::from_secs(5);
/// More than the heartbeats of ssh, a database pool or a WebSocket add up to.
const BUSY_BYTES: usize = 512;

tokio::task_local! {
    pub(super) static CURRENT: Arc<Activity>;
}

/// Empty for a request, which is busy until it ends.
#[derive(Default)]
pub(super) struct Activity(OnceLock<Mutex<Traffic>>);

struct Traffic {
    busy_at: Instant,
    counted_since: Instant,
    bytes: usize,
    /// By [`Half`]. A transfer to a slow reader can go for long without progress.
    has_backlog: [bool; 2],
}

#[derive(Clone, Copy)]
pub(crate) enum Half {
    Send,
    Receive,
}

impl Activity {
    pub(super) fn is_long_lived(&self) -> bool {
        self.0.get().is_some()
    }

    /// `None` while it has work in progress.
    pub(super) fn quiet_for(&self) -> Option<Duration> {
        let traffic = self.0.get()?.lock();
        (!traffic.has_backlog.contains(&true)).then(|| traffic.busy_at.elapsed())
    }
}

/// Marks the current task's stream as one that need not end by itself, such as a TCP connection or a WebSocket.
pub fn mark_long_lived() {
    let now = Instant::now();
    let traffic = Traffic { busy_at: now, counted_since: now, bytes: 0, has_backlog: [false; 2] };
    let _ = CURRENT.try_with(|activity| activity.0.set(Mutex::new(traffic)).is_ok());
}

/// Marks a subscription to events as long-lived. Events in response to a POST are a result, which has an end.
pub fn mark_if_subscription(method: &Method, response: &HeaderMap) {
    if method == Method::GET && headers::is_event_stream(response) {
        mark_long_lived();
    }
}

/// Records a poll of one half: the bytes that it moved, and whether data now waits to be passed on.
pub(crate) fn record(half: Half, bytes: usize, has_backlog: bool) {
    let _ = CURRENT.try_with(|activity| {
        let Some(mut traffic) = activity.0.get().map(Mutex::lock) else { return };
        traffic.has_backlog[half as usize] = has_backlog;
        if bytes == 0 {
            return;
        }
        let now = Instant::now();
        if now - traffic.counted_since >= IDLE_AFTER {
            (traffic.counted_since, traffic.bytes) = (now, 0);
        }
        traffic.bytes += bytes;
        if traffic.bytes >= BUSY_BYTES {
            (traffic.busy_at, traffic.counted_since, traffic.bytes) = (now, now, 0);
        }
    });
}
