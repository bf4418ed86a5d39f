//! Accounting of a tunnel's unread data, and eviction of stalled streams.
//!
//! ```text
//!  socket ──► Metered ──► h2 ──► Receiver ──► reader
//!             received          consumed          received - consumed = buffered, plus framing
//! ```
//! HTTP/2 has one window per stream and one for the connection. If the connection window were the limit, about twenty
//! stalled readers would exhaust it and block every other stream. It is therefore set to the maximum
//! ([`crate::limits::CONNECTION_WINDOW`]), and memory is bounded here instead: first stream windows shrink, then the
//! stream that has buffered the most data for the longest time is evicted. `session/maintenance.rs` schedules the
//! scans.

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use h2::{RecvStream, StreamId};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::frame_size::FrameSize;
use super::lane_demand::Ends;
use super::payloads::Payloads;
use super::recv_buffer::RecvBuffer;
use crate::byte_counters::ByteCounters;
use crate::limits::{ACTIVE_WITHIN, BYTE_STREAM_TIMEOUT_FACTOR, MIN_STREAM_WINDOW, STALLED_AFTER};
use crate::liveness::line::Line;
use crate::settings::Settings;

/// The state that a connection's driver shares with its streams. Above all, it tracks the unread data of every
/// [`crate::stream::receive::Receiver`].
#[derive(Debug)]
pub struct Windows {
    start: Instant,
    /// The bytes on the underlying connection, including framing.
    moved: ByteCounters,
    /// The part of `moved` already added to `all_moved`. Flushing periodically avoids contention on the shared
    /// counters.
    flushed: ByteCounters,
    /// The bytes of all tunnels that share these settings.
    all_moved: Arc<ByteCounters>,
    frame_size: FrameSize,
    line: Arc<Line>,
    /// The ID by which other connections refer to this one's streams. It is random, and known only to the two ends.
    pub(crate) id: OnceLock<[u8; 16]>,
    /// The large chunks in the send queue. This is set only if what is sent also goes into a replay buffer.
    pub(crate) payloads: OnceLock<Arc<Payloads>>,
    /// The table of `transfer.rs`, which builds on this module. Most connections never need one.
    pub(super) transfers: OnceLock<Box<dyn Any + Send + Sync>>,
    /// Whether both ends can move transfers to bulk lanes.
    pub(crate) can_move: AtomicBool,
    /// What the handshake has shown about the two ends. Only the node's end has this, since it decides about bulk
    /// lanes.
    pub(crate) ends: OnceLock<Ends>,
    /// The signal that a transfer has made progress.
    pub(crate) transferring: Notify,
    /// The body bytes that were read or discarded.
    consumed: AtomicU64,
    /// The counter behind [`Windows::short_stream_bytes`].
    short_stream_bytes: AtomicU64,
    /// The streams evicted on this tunnel.
    stalled: AtomicU64,
    /// The streams evicted on all tunnels that share these settings.
    all_stalled: Arc<AtomicU64>,
    streams: Mutex<HashMap<StreamId, Arc<Slot>>>,
}

/// A stream that is still arriving.
#[derive(Debug)]
pub(crate) struct Slot {
    /// The stream, or `None` after eviction. Taking it out frees its data, whatever its reader is doing.
    stream: Mutex<Option<RecvBuffer>>,
    evicted: AtomicBool,
    /// The time of the last read, in milliseconds since the tunnel started.
    last_read: AtomicU64,
    /// Whether the reader has found nothing to read since `last_read`, in which case it has not stalled.
    was_empty: AtomicBool,
    /// The multiplier for the stall timeout, which is 1 or [`BYTE_STREAM_TIMEOUT_FACTOR`].
    timeout_factor: AtomicU64,
    evict_waker: AtomicWaker,
    /// The stream on which the data continues after a move to a bulk lane.
    next: OnceLock<Arc<Slot>>,
}

/// A stream that counts against its connection's budget until this is dropped.
#[derive(Debug)]
pub(crate) struct Registered {
    pub(crate) windows: Arc<Windows>,
    pub(crate) id: StreamId,
    pub(crate) slot: Arc<Slot>,
}

impl Drop for Registered {
    fn drop(&mut self) {
        locked(&self.windows.streams).remove(&self.id);
        // A `StallWatch` may keep the slot alive, so free the stream's data now.
        let stream = self.slot.stream().take();
        if let Some(mut stream) = stream {
            self.windows.count_consumed(stream.used());
        }
    }
}

/// The result of one scan of a tunnel's streams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HeldBytes {
    /// The unread bytes in all streams.
    pub(crate) bytes: u64,
    /// The streams with at least one unread byte.
    pub(crate) streams: u64,
    /// The streams with no unread bytes that were read recently.
    pub(crate) active: u64,
}

/// A stream in which a scan has found unread data.
struct Holding {
    slot: Arc<Slot>,
    bytes: u64,
    /// The milliseconds since the last read.
    idle: u64,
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
            line: Arc::new(Line::new(settings)),
            id: OnceLock::new(),
            payloads: OnceLock::new(),
            transfers: OnceLock::new(),
            can_move: AtomicBool::new(false),
            ends: OnceLock::new(),
            transferring: Notify::new(),
            consumed: AtomicU64::new(0),
            short_stream_bytes: AtomicU64::new(0),
            stalled: AtomicU64::new(0),
            all_stalled: settings.stalled.clone(),
            streams: Mutex::default(),
        })
    }

    /// Returns the number of stalled streams evicted since the tunnel started.
    pub fn stalled(&self) -> u64 {
        self.stalled.load(Relaxed)
    }

    /// Returns the bytes that this tunnel has received and sent so far.
    pub fn own_bytes(&self) -> [u64; 2] {
        self.moved.by_direction().map(|(_, bytes)| bytes)
    }

    /// Returns the byte totals of all tunnels that share these settings, as of each tunnel's last PING.
    pub fn moved(&self) -> &Arc<ByteCounters> {
        &self.all_moved
    }

    /// Returns whether the other end runs a release that has bulk lanes.
    pub fn can_move(&self) -> bool {
        self.can_move.load(Relaxed)
    }

    /// Returns the state of the connection.
    pub fn line(&self) -> &Arc<Line> {
        &self.line
    }

    pub(crate) fn frame_size(&self) -> &FrameSize {
        &self.frame_size
    }

    pub(crate) fn flush_counters(&self) {
        self.moved.flush_into(&self.flushed, &self.all_moved);
    }

    /// Returns the unread bytes in all streams that are still arriving. It visits every stream.
    pub fn held(&self) -> u64 {
        locked(&self.streams).values().map(|slot| slot.used() as u64).sum()
    }

    /// Returns the bytes that streams have ever queued for sending before they became transfers, which count their own.
    pub fn short_stream_bytes(&self) -> u64 {
        self.short_stream_bytes.load(Relaxed)
    }

    pub(crate) fn count_short_stream(&self, bytes: usize) {
        self.short_stream_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Returns the number of streams that are still arriving.
    pub(crate) fn open(&self) -> u32 {
        // The cast is safe, because `MAX_STREAMS` bounds the count.
        locked(&self.streams).len() as u32
    }

    pub(crate) fn received(&self) -> u64 {
        self.moved.received()
    }

    pub(crate) fn consumed(&self) -> u64 {
        self.consumed.load(Relaxed)
    }

    /// Returns an upper bound on the unread bytes. It includes framing, so it keeps growing; callers compare it between
    /// scans.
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

    /// Returns the milliseconds since the tunnel started.
    pub(crate) fn now(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Starts tracking a stream. `first` is the number of bytes already read from it.
    pub(crate) fn register(self: &Arc<Self>, stream: RecvStream, first: usize) -> Registered {
        let id = stream.stream_id();
        let slot = Arc::new(Slot {
            stream: Mutex::new(Some(RecvBuffer::new(stream, first))),
            evicted: AtomicBool::new(false),
            last_read: AtomicU64::new(self.now()),
            was_empty: AtomicBool::new(false),
            timeout_factor: AtomicU64::new(1),
            evict_waker: AtomicWaker::new(),
            next: OnceLock::new(),
        });
        locked(&self.streams).insert(id, slot.clone());
        Registered { windows: self.clone(), id, slot }
    }

    /// Merges the pending small frames of every stream.
    pub(crate) fn gather(&self) {
        let slots: Vec<Arc<Slot>> = locked(&self.streams).values().cloned().collect();
        for slot in slots {
            if let Some(stream) = slot.stream().as_mut() {
                stream.gather();
            }
        }
    }

    /// Totals the unread data, and evicts:
    /// - streams that were not read for `stall_timeout`, if it is set;
    /// - above `budget`, stalled streams in order of bytes × idle time, until usage is down to three quarters of it;
    /// - above twice the budget, any stream. Active readers can reach that only collectively.
    pub(crate) fn scan(&self, budget: u64, stall_timeout: Option<Duration>) -> HeldBytes {
        // Copy the list so that opening and closing streams does not wait for a scan over thousands.
        let slots: Vec<Arc<Slot>> = locked(&self.streams).values().cloned().collect();
        let now = self.now();
        let mut held = HeldBytes::default();
        let mut holding = Vec::new();
        for slot in slots {
            let bytes = slot.used() as u64;
            if bytes > 0 && slot.was_empty.load(Relaxed) {
                slot.touch(now);
            }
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
            holding.push(Holding { slot, bytes, idle });
        }
        if held.bytes > budget {
            self.evict_costliest(holding, &mut held, budget);
        }
        held
    }

    /// Evicts streams by the rules of [`Windows::scan`] for a tunnel that is over its budget, and deducts them from
    /// `held`.
    fn evict_costliest(&self, mut holding: Vec<Holding>, held: &mut HeldBytes, budget: u64) {
        // The idle time counts as at least 1, so that streams read just now are still ranked by size.
        holding.sort_unstable_by_key(|stream| std::cmp::Reverse(stream.bytes * stream.idle.max(1)));
        for Holding { slot, bytes, idle } in holding {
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

    fn evict(&self, slot: &Slot) {
        let Some(mut stream) = slot.stream().take() else { return };
        self.count_consumed(stream.used());
        self.stalled.fetch_add(1, Relaxed);
        self.all_stalled.fetch_add(1, Relaxed);
        // h2 frees the stream's data and discards any that arrives later.
        drop(stream);
        slot.evicted.store(true, SeqCst);
        slot.evict_waker.wake();
    }
}

impl HeldBytes {
    /// Returns the maximum stream window, such that half of the free budget remains if every buffering or active stream
    /// fills it. Stalled readers thus shrink the windows long before an eviction is needed.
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

    /// Records a read. `now` comes from [`Windows::now`].
    pub(crate) fn touch(&self, now: u64) {
        self.last_read.store(now, Relaxed);
        self.was_empty.store(false, Relaxed);
    }

    /// Records that the reader waits for data. The stall timeout starts when a scan finds some.
    pub(crate) fn set_empty(&self) {
        self.was_empty.store(true, Relaxed);
    }

    /// Applies the longer stall timeout for byte streams.
    pub(crate) fn extend_timeout(&self) {
        self.timeout_factor.store(BYTE_STREAM_TIMEOUT_FACTOR.into(), Relaxed);
    }

    /// Hands the stall timeout and the wait for an eviction over to `next`.
    pub(crate) fn continue_in(&self, next: &Registered) {
        next.slot.touch(next.windows.now());
        next.slot.timeout_factor.store(self.timeout_factor.load(Relaxed), Relaxed);
        self.next.get_or_init(|| next.slot.clone());
        self.evict_waker.wake();
    }

    /// Polls until the stream has been evicted.
    pub(crate) fn poll_evicted(&self, cx: &std::task::Context<'_>) -> std::task::Poll<()> {
        // Register before checking, so that an eviction in between is not missed.
        self.evict_waker.register(cx.waker());
        if self.evicted.load(SeqCst) {
            return std::task::Poll::Ready(());
        }
        self.next.get().map_or(std::task::Poll::Pending, |next| next.poll_evicted(cx))
    }

    fn used(&self) -> usize {
        self.stream().as_mut().map_or(0, RecvBuffer::used)
    }

    fn timeout_millis(&self, body: Duration) -> u64 {
        (body.as_millis() as u64).saturating_mul(self.timeout_factor.load(Relaxed))
    }
}

/// Locks a mutex and ignores poisoning. Nothing panics under these locks, and the data would stay consistent if it did.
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

    /// Guards against mass eviction when a service stops reading forty uploads at once.
    #[test]
    fn active_streams_fit_the_budget_if_they_all_stall() {
        let window = HeldBytes { bytes: 0, streams: 0, active: 40 }.allowed(32 * MIB);
        assert!(u64::from(window) * 40 <= 16 * MIB, "{window}");
    }
}
