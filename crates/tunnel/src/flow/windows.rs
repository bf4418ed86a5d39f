//! What the streams of one tunnel hold unread, and which of them gives way when that is too much.
//!
//! ```text
//!  socket ──► Metered ──► h2 ──► Receiver ──► reader
//!             received           taken            received - taken = held, and some framing
//! ```
//! Flow control of HTTP/2 has a window a stream and one for the connection. With the connection's as
//! the limit, some twenty readers that stop would use it up and everybody else on the tunnel would
//! wait for them. So it is opened so far that it never limits ([`crate::limits::CONNECTION_WINDOW`]),
//! and what the streams hold is bounded here instead: first new bytes get scarcer (streams get
//! smaller windows), then the stream that has held most for longest is cut off. `maintenance.rs` decides
//! when to look; this file knows what is held.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use h2::{RecvStream, StreamId};
use tokio::time::Instant;

use super::frame_size::FrameSize;
use super::recv_buffer::RecvBuffer;
use crate::limits::{BYTE_STREAM_TIMEOUT_FACTOR, ACTIVE_WITHIN, STALLED_AFTER, MIN_STREAM_WINDOW};
use crate::settings::{ByteCounters, Settings};

/// What one tunnel's streams hold. Shared by the tunnel's driver and all [`crate::stream::receive::Receiver`]s.
#[derive(Debug)]
pub struct Windows {
    start: Instant,
    /// Bytes of the connection below, framing included.
    moved: ByteCounters,
    /// What of them is among those of all tunnels of these settings. Threads that count in one place wait for each other, so
    /// a tunnel adds its own now and then.
    flushed: ByteCounters,
    all_moved: Arc<ByteCounters>,
    frame_size: FrameSize,
    /// Bytes of bodies that readers have taken, or that were thrown away.
    consumed: AtomicU64,
    /// Streams cut off since the start.
    stalled: AtomicU64,
    /// The same on all tunnels of these settings.
    all_stalled: Arc<AtomicU64>,
    streams: Mutex<HashMap<StreamId, Arc<Slot>>>,
}

/// One stream that has not arrived whole.
#[derive(Debug)]
pub(crate) struct Slot {
    /// `None` once it was cut off. Taking it out frees what it holds, whatever its reader is doing.
    stream: Mutex<Option<RecvBuffer>>,
    evicted: AtomicBool,
    /// When a reader last took bytes, milliseconds after the tunnel's start.
    last_read: AtomicU64,
    /// How many times as patient as with a body: see [`BYTE_STREAM_TIMEOUT_FACTOR`].
    timeout_factor: AtomicU64,
    evict_waker: AtomicWaker,
}

/// What all streams of a tunnel hold, at one look.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HeldBytes {
    /// Bytes held unread by all streams.
    pub(crate) bytes: u64,
    /// How many streams hold at least one byte.
    pub(crate) streams: u64,
    /// How many hold none, because their readers have just taken all of it.
    pub(crate) active: u64,
}

impl Drop for Windows {
    fn drop(&mut self) {
        self.flush_counters();
    }
}

impl Windows {
    pub(crate) fn new(settings: &Settings) -> Arc<Self> {
        Arc::new(Windows {
            start: Instant::now(),
            moved: ByteCounters::default(),
            flushed: ByteCounters::default(),
            all_moved: settings.moved.clone(),
            frame_size: FrameSize::adaptive(),
            consumed: AtomicU64::new(0),
            stalled: AtomicU64::new(0),
            all_stalled: settings.stalled.clone(),
            streams: Mutex::default(),
        })
    }

    /// Streams cut off since the tunnel's start, because they held bytes that their readers did not take.
    pub fn stalled(&self) -> u64 {
        self.stalled.load(Relaxed)
    }

    /// Bytes of this tunnel and all others of its settings, as of each one's last PING.
    pub fn moved(&self) -> &Arc<ByteCounters> {
        &self.all_moved
    }

    pub(crate) fn frame_size(&self) -> &FrameSize {
        &self.frame_size
    }

    pub(crate) fn flush_counters(&self) {
        self.moved.flush_into(&self.flushed, &self.all_moved);
    }

    /// Bytes that the streams which arrive hold unread now. Looks at each of them.
    pub fn held(&self) -> u64 {
        locked(&self.streams).values().map(|slot| slot.used() as u64).sum()
    }

    /// Streams that have not arrived whole.
    pub(crate) fn open(&self) -> u32 {
        // `MAX_STREAMS` bounds them.
        locked(&self.streams).len() as u32
    }

    pub(crate) fn received(&self) -> u64 {
        self.moved.received()
    }

    /// The most that streams may hold. Framing counts as well, so it grows until the streams are looked at.
    pub(crate) fn surplus(&self) -> u64 {
        self.received().saturating_sub(self.consumed.load(Relaxed))
    }

    pub(crate) fn count_received(&self, bytes: usize) {
        self.moved.count_received(bytes);
    }

    pub(crate) fn count_sent(&self, bytes: usize) {
        self.moved.count_sent(bytes);
        self.frame_size.count_sent(bytes);
    }

    pub(crate) fn count_consumed(&self, bytes: usize) {
        self.consumed.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// `first`: bytes that were read from the stream already.
    pub(crate) fn register(&self, stream: RecvStream, first: usize) -> Arc<Slot> {
        let id = stream.stream_id();
        let slot = Arc::new(Slot {
            stream: Mutex::new(Some(RecvBuffer::new(stream, first))),
            evicted: AtomicBool::new(false),
            last_read: AtomicU64::new(self.now()),
            timeout_factor: AtomicU64::new(1),
            evict_waker: AtomicWaker::new(),
        });
        locked(&self.streams).insert(id, slot.clone());
        slot
    }

    pub(crate) fn unregister(&self, id: StreamId) {
        locked(&self.streams).remove(&id);
    }

    /// Joins the small frames that wait for readers, on every stream.
    pub(crate) fn gather(&self) {
        let slots: Vec<Arc<Slot>> = locked(&self.streams).values().cloned().collect();
        for slot in slots {
            if let Some(stream) = slot.stream().as_mut() {
                stream.gather();
            }
        }
    }

    /// Counts what is held, and cuts off:
    /// - streams whose readers took nothing for `patience`; with `None`, none for that alone;
    /// - above `budget`, those that have stalled, the ones that hold most for longest first, until
    ///   three quarters of it are left;
    /// - above twice the budget, which readers that do read can reach only all together, any.
    pub(crate) fn scan(&self, budget: u64, stall_timeout: Option<Duration>) -> HeldBytes {
        // Copied, so that streams which begin or end meanwhile do not wait for a walk over thousands.
        let slots: Vec<Arc<Slot>> = locked(&self.streams).values().cloned().collect();
        let now = self.now();
        let mut held = HeldBytes::default();
        let mut holding = Vec::new();
        for slot in slots {
            let bytes = slot.used() as u64;
            let idle = now.saturating_sub(slot.last_read.load(Relaxed));
            if bytes == 0 {
                held.active += u64::from(idle < ACTIVE_WITHIN.as_millis() as u64);
                continue;
            }
            if stall_timeout.is_some_and(|timeout| idle >= slot.timeout_millis(timeout)) {
                self.evict(&slot);
                continue;
            }
            held.bytes += bytes;
            held.streams += 1;
            // At least 1: those that moved just now are told apart by their bytes.
            holding.push((bytes * idle.max(1), idle, bytes, slot));
        }
        if held.bytes > budget {
            holding.sort_unstable_by_key(|(cost, ..)| std::cmp::Reverse(*cost));
            for (_, idle, bytes, slot) in holding {
                if held.bytes <= budget / 4 * 3 {
                    break;
                }
                if idle >= STALLED_AFTER.as_millis() as u64 || held.bytes > budget * 2 {
                    self.evict(&slot);
                    held.bytes -= bytes;
                    held.streams -= 1;
                }
            }
        }
        held
    }

    fn evict(&self, slot: &Slot) {
        let Some(mut stream) = slot.stream().take() else { return };
        self.count_consumed(stream.used());
        self.stalled.fetch_add(1, Relaxed);
        self.all_stalled.fetch_add(1, Relaxed);
        // h2 frees what it holds; what still arrives on it is thrown away.
        drop(stream);
        slot.evicted.store(true, SeqCst);
        slot.evict_waker.wake();
    }
}

impl HeldBytes {
    /// The largest window a stream may have: if all that hold bytes or move take that much more, half of the
    /// room that is left stays free. Readers that stop so make windows small long before anybody has
    /// to be cut off.
    pub(crate) fn allowed(self, budget: u64) -> u32 {
        let free = budget.saturating_sub(self.bytes);
        let share = free / 2 / (self.streams + self.active).max(1);
        u32::try_from(share).unwrap_or(u32::MAX).max(MIN_STREAM_WINDOW)
    }
}

impl Slot {
    pub(crate) fn stream(&self) -> MutexGuard<'_, Option<RecvBuffer>> {
        locked(&self.stream)
    }

    /// Says that the stream's reader took something. `now` is [`Windows::now`].
    pub(crate) fn touch(&self, now: u64) {
        self.last_read.store(now, Relaxed);
    }

    /// A byte stream's reader may pause much longer than a body's.
    pub(crate) fn extend_timeout(&self) {
        self.timeout_factor.store(BYTE_STREAM_TIMEOUT_FACTOR.into(), Relaxed);
    }

    /// Ready once the stream was cut off.
    pub(crate) fn poll_evicted(&self, cx: &std::task::Context<'_>) -> std::task::Poll<()> {
        // Registered before looking: a cut in between would be missed otherwise.
        self.evict_waker.register(cx.waker());
        match self.evicted.load(SeqCst) {
            true => std::task::Poll::Ready(()),
            false => std::task::Poll::Pending,
        }
    }

    fn used(&self) -> usize {
        self.stream().as_mut().map_or(0, RecvBuffer::used)
    }

    fn timeout_millis(&self, body: Duration) -> u64 {
        (body.as_millis() as u64).saturating_mul(self.timeout_factor.load(Relaxed))
    }
}

/// Nothing that runs under these locks panics; if it did, what they guard would still be whole.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn windows_shrink_with_buffered_bytes_down_to_the_minimum() {
        let allowed = |mib, streams| HeldBytes { bytes: mib * MIB, streams, active: 0 }.allowed(32 * MIB);
        assert_eq!(allowed(0, 0), 16 << 20);
        assert_eq!(allowed(16, 2), 4 << 20);
        assert_eq!(allowed(20, 80), (12 << 20) / 160);
        assert_eq!(allowed(40, 3), MIN_STREAM_WINDOW);
    }

    /// Forty uploads whose service stopped reading had 8 MiB each, and were cut off at once.
    #[test]
    fn active_streams_fit_the_budget_if_they_all_stall() {
        let window = HeldBytes { bytes: 0, streams: 0, active: 40 }.allowed(32 * MIB);
        assert!(u64::from(window) * 40 <= 16 * MIB, "{window}");
    }
}
