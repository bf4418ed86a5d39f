//! Whether a stream is busy or idle. Its two halves report to the activity of the task that polls them.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use http::{HeaderMap, Method};
use parking_lot::Mutex;
use piko_wire::headers;
use tokio::time::Instant;

/// A long-lived stream is idle if it moves less than [`BUSY_BYTES`] in this time.
pub(super) const IDLE_AFTER: Duration = Duration::from_secs(5);
/// The bytes that make a stream busy. They are more than the heartbeats of ssh, a database pool or a WebSocket add up
/// to.
const BUSY_BYTES: usize = 512;

tokio::task_local! {
    pub(super) static CURRENT: Arc<Activity>;
}

/// What a shutdown needs to know about one stream.
#[derive(Default)]
pub(super) struct Activity {
    /// This is set only for a long-lived stream. A request is busy until it ends.
    traffic: OnceLock<Mutex<Traffic>>,
    /// The stream is a GET or HEAD that waits for its response. It may be a long poll, and is safe to repeat.
    is_unanswered: AtomicBool,
    is_abandoned: AtomicBool,
    waker: AtomicWaker,
}

/// Marks a stream as unanswered until it is dropped.
struct Unanswered(Arc<Activity>);

/// The recent traffic of a long-lived stream.
struct Traffic {
    busy_at: Instant,
    counted_since: Instant,
    bytes: usize,
    /// Whether data waits in each [`Half`]. That counts as busy, because a transfer to a slow reader can go for long
    /// without progress.
    has_backlog: [bool; 2],
}

#[derive(Clone, Copy)]
pub(super) enum Half {
    Send,
    Receive,
}

impl Activity {
    pub(super) fn is_long_lived(&self) -> bool {
        self.traffic.get().is_some()
    }

    /// Returns the time since the stream was last busy, or `None` while it has work in progress.
    pub(super) fn quiet_for(&self) -> Option<Duration> {
        let traffic = self.traffic.get()?.lock();
        if traffic.has_backlog.contains(&true) {
            return None;
        }
        Some(traffic.busy_at.elapsed())
    }

    pub(super) fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Relaxed)
    }

    /// Ends the stream's present or next wait in [`unless_abandoned`].
    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Relaxed);
        self.waker.wake();
    }
}

impl Unanswered {
    fn mark(activity: &Arc<Activity>) -> Unanswered {
        activity.is_unanswered.store(true, Relaxed);
        Unanswered(activity.clone())
    }
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        self.0.is_unanswered.store(false, Relaxed);
    }
}

/// Waits for the head of the current task's response. Returns `None` if the request is a GET or HEAD, and the shutdown
/// stops waiting for it: see [`super::StreamTracker::abandon_unanswered`].
pub fn unless_abandoned<'a, F: Future>(
    method: &Method,
    mut head: Pin<&'a mut F>,
) -> impl Future<Output = Option<F::Output>> + use<'a, F> {
    let mut unanswered = None;
    if matches!(*method, Method::GET | Method::HEAD) {
        unanswered = CURRENT.try_with(Unanswered::mark).ok();
    }
    poll_fn(move |cx| {
        let polled = head.as_mut().poll(cx).map(Some);
        if polled.is_pending()
            && let Some(Unanswered(activity)) = &unanswered
        {
            activity.waker.register(cx.waker());
            if activity.is_abandoned.load(Relaxed) {
                return Poll::Ready(None);
            }
        }
        polled
    })
}

/// Marks the current task's stream as one that need not end by itself, such as a TCP connection or a WebSocket.
pub fn mark_long_lived() {
    let now = Instant::now();
    let traffic = Traffic { busy_at: now, counted_since: now, bytes: 0, has_backlog: [false; 2] };
    let _ = CURRENT.try_with(|activity| activity.traffic.set(Mutex::new(traffic)).is_ok());
}

/// Marks a subscription to events as long-lived. Events in response to a POST are a result, which has an end.
pub fn mark_if_subscription(method: &Method, response: &HeaderMap) {
    if method == Method::GET && headers::is_event_stream(response) {
        mark_long_lived();
    }
}

/// Records that the current task's stream has got window for `bytes`.
pub(crate) fn record_sent(bytes: usize) {
    let has_backlog = false;
    record(Half::Send, bytes, has_backlog);
}

/// Records that the current task's stream has data to send, but has to wait.
pub(crate) fn record_send_blocked() {
    let has_backlog = true;
    record(Half::Send, 0, has_backlog);
}

/// Records a read of the current task's stream. The bytes wait to be passed on until the next read.
pub(crate) fn record_received(bytes: usize) {
    record(Half::Receive, bytes, bytes > 0);
}

/// Records a poll of one half: the bytes that it moved, and whether data now waits to be passed on.
pub(super) fn record(half: Half, bytes: usize, has_backlog: bool) {
    let _ = CURRENT.try_with(|activity| {
        let Some(mut traffic) = activity.traffic.get().map(Mutex::lock) else { return };
        traffic.has_backlog[half as usize] = has_backlog;
        if bytes == 0 {
            return;
        }
        let now = Instant::now();
        if now - traffic.counted_since >= IDLE_AFTER {
            traffic.counted_since = now;
            traffic.bytes = 0;
        }
        traffic.bytes += bytes;
        if traffic.bytes >= BUSY_BYTES {
            traffic.busy_at = now;
            traffic.counted_since = now;
            traffic.bytes = 0;
        }
    });
}
