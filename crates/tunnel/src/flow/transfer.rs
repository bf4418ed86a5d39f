//! Transfers, which are the directions of streams that carry much data. The owner of the stream half shares this state
//! with the tasks that pace it, time it out or move it to a bulk lane.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use h2::{SendStream, StreamId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use super::windows::{Registered, Windows};
use crate::limits::{MAX_MOVES, TRANSFER};
use crate::liveness::line::Line;

/// The bytes of progress after which [`Windows::transferring`] is notified.
const NOTIFY_AFTER: u64 = 16 << 10;
/// A line that holds data for this long explains why a transfer has made no progress.
const SLOW_LINE: Duration = Duration::from_secs(1);
/// A transfer without progress for this long does not compete for its connection.
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// The transfers that started on one connection.
type Table = Arc<Mutex<BTreeMap<Key, Arc<Transfer>>>>;

/// The name of a transfer, by the stream on which it started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The [`Windows::id`] of the stream's connection.
    pub(crate) connection: [u8; 16],
    pub(crate) stream: u32,
    pub(crate) direction: Direction,
}

/// Whether this end receives or sends a transfer's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Direction {
    Receive,
    Send,
}

/// One direction of a stream, at one end.
#[derive(Debug)]
pub struct Transfer {
    pub(crate) key: Key,
    /// The bytes in h2's send queue.
    queued: AtomicUsize,
    /// The sender's waker, for when h2 has written some of the queued bytes.
    sender: AtomicWaker,
    progress: Mutex<Progress>,
    pub(crate) carrier: Mutex<Carrier>,
    /// The tokens that mark the bulk lanes to which the transfer has moved as in use, until its last byte is written.
    /// The last lane is the current one. An earlier one may still hold data that a paused reader has not taken.
    pub(crate) lanes: Mutex<Vec<Arc<()>>>,
}

#[derive(Debug)]
struct Progress {
    bytes: u64,
    at: Instant,
    /// The value of `bytes` at the last [`Transfer::take_recent`].
    sampled: u64,
    /// The value of `bytes` when the line last explained a lack of progress.
    excused: u64,
    /// The declared length, or 0.
    length: u64,
    /// The connection on which the transfer last made progress.
    line: Arc<Line>,
    /// How often this end has switched to a carrier.
    moves: usize,
}

/// The stream on a bulk lane with which a transfer continues.
#[derive(Debug)]
pub(crate) enum Carrier {
    /// The transfer has no carrier, and can take one.
    None,
    /// The sender switches to this stream before its next data.
    Send(SendStream<Bytes>, Arc<Windows>),
    /// The receiver switches to this stream once the sender has.
    Receive(oneshot::Receiver<Registered>),
    /// The transfer is switching to a carrier, has ended, or cannot move.
    Closed,
}

/// A guard that keeps a transfer in its connection's table.
#[derive(Debug)]
pub(crate) struct Listed {
    transfer: Arc<Transfer>,
    table: Table,
}

impl std::ops::Deref for Listed {
    type Target = Arc<Transfer>;

    fn deref(&self) -> &Arc<Transfer> {
        &self.transfer
    }
}

/// Data that counts as queued until h2 drops it.
struct Queued<T: AsRef<[u8]>> {
    data: T,
    transfer: Arc<Transfer>,
}

impl Windows {
    /// Starts a transfer on a stream that has carried `bytes` so far.
    pub(crate) fn transfer(&self, stream: StreamId, direction: Direction, bytes: u32) -> Listed {
        let connection = *self.id.get_or_init(rand::random);
        let bytes = bytes.into();
        let transfer = Arc::new(Transfer {
            key: Key { connection, stream: stream.as_u32(), direction },
            queued: AtomicUsize::new(0),
            sender: AtomicWaker::new(),
            progress: Mutex::new(Progress {
                bytes,
                at: Instant::now(),
                sampled: 0,
                excused: u64::MAX,
                length: 0,
                line: self.line().clone(),
                moves: 0,
            }),
            carrier: Mutex::new(Carrier::None),
            lanes: Mutex::default(),
        });
        let table = self.table().clone();
        table.lock().insert(transfer.key, transfer.clone());
        Listed { transfer, table }
    }

    fn table(&self) -> &Table {
        self.transfers
            .get_or_init(|| Box::<Table>::default())
            .downcast_ref()
            .expect("only this function sets it")
    }

    /// Returns the transfers that started on this connection.
    pub(crate) fn transfers(&self) -> Vec<Arc<Transfer>> {
        self.table().lock().values().cloned().collect()
    }

    pub(crate) fn find_transfer(&self, key: Key) -> Option<Arc<Transfer>> {
        self.table().lock().get(&key).cloned()
    }

    /// Returns the bytes that this connection's transfers have queued for sending.
    pub fn queued(&self) -> u64 {
        self.transfers().iter().map(|transfer| transfer.queued.load(SeqCst) as u64).sum()
    }
}

impl Transfer {
    /// Records progress on the connection of `windows`.
    pub(crate) fn count(&self, bytes: usize, windows: &Windows) {
        let progress = &mut *self.progress.lock();
        progress.bytes += bytes as u64;
        progress.at = Instant::now();
        if !Arc::ptr_eq(&progress.line, windows.line()) {
            progress.line = windows.line().clone();
        }
        if progress.bytes - progress.sampled >= NOTIFY_AFTER {
            windows.transferring.notify_one();
        }
    }

    /// Records the message's `Content-Length`.
    pub fn set_length(&self, length: u64) {
        self.progress.lock().length = length;
    }

    /// Returns the bytes that the transfer has carried since the last call.
    pub(crate) fn take_recent(&self) -> u64 {
        let progress = &mut *self.progress.lock();
        let recent = progress.bytes - progress.sampled;
        progress.sampled = progress.bytes;
        recent
    }

    /// Returns whether the transfer has made progress recently.
    pub(crate) fn is_active(&self) -> bool {
        self.progress.lock().at.elapsed() < IDLE_AFTER
    }

    /// Returns whether the transfer runs on this connection and could leave it, which it cannot while its last move is
    /// incomplete.
    pub(crate) fn can_leave(&self, connection: &Windows) -> bool {
        let assigned_lanes = self.lanes.lock().len();
        let can_take_carrier = matches!(*self.carrier.lock(), Carrier::None);
        let progress = self.progress.lock();
        can_take_carrier
            && progress.bytes >= TRANSFER.into()
            && progress.moves == assigned_lanes
            && Arc::ptr_eq(&progress.line, connection.line())
    }

    /// Gives the transfer a carrier. Returns false, and drops the carrier, if the transfer cannot take one.
    pub(crate) fn offer(&self, offered: Carrier) -> bool {
        let carrier = &mut *self.carrier.lock();
        let is_free = matches!(carrier, Carrier::None);
        if is_free {
            *carrier = offered;
        }
        is_free
    }

    /// Takes the offered carrier, if there is one. No other can then be offered before [`Transfer::complete_move`].
    pub(crate) fn take_carrier(&self) -> Carrier {
        match &mut *self.carrier.lock() {
            Carrier::None => Carrier::None,
            carrier => std::mem::replace(carrier, Carrier::Closed),
        }
    }

    /// Records that this end has switched to the carrier that it took. It then accepts another, up to [`MAX_MOVES`].
    pub(crate) fn complete_move(&self) {
        let mut progress = self.progress.lock();
        progress.moves += 1;
        let can_move_again = progress.moves < MAX_MOVES;
        drop(progress);
        if can_move_again {
            *self.carrier.lock() = Carrier::None;
        }
    }

    /// Counts `data` as queued for as long as the result exists.
    pub(crate) fn queue(self: &Arc<Self>, data: Bytes, windows: &Windows) -> Bytes {
        self.queued.fetch_add(data.len(), SeqCst);
        match windows.payloads.get() {
            Some(payloads) => Bytes::from_owner(Queued { data: payloads.add(data), transfer: self.clone() }),
            None => Bytes::from_owner(Queued { data, transfer: self.clone() }),
        }
    }

    /// Polls until at most `max` bytes are queued.
    pub(crate) fn poll_queued(&self, cx: &Context<'_>, max: usize) -> Poll<()> {
        if self.queued.load(SeqCst) > max {
            self.sender.register(cx.waker());
        }
        // Checking again catches a wakeup that came before the registration.
        if self.queued.load(SeqCst) > max { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Completes once the transfer has made no progress for `limit`. If the line was slow or down, that time starts
    /// again when the line has delivered what it held. A message that is not known to be large does not wait.
    pub async fn idle(&self, limit: Duration) {
        loop {
            let (bytes, length, at, is_excused, line) = {
                let Progress { bytes, length, at, excused, line, .. } = &*self.progress.lock();
                (*bytes, *length, *at, bytes == excused, line.clone())
            };
            if bytes.max(length) < TRANSFER.into() {
                return;
            } else if at.elapsed() < limit {
                sleep_until(at + limit).await;
            } else if !is_excused && line.queueing_delay().await >= SLOW_LINE {
                let progress = &mut *self.progress.lock();
                progress.excused = bytes;
                progress.at = Instant::now();
            } else if self.progress.lock().bytes == bytes {
                return;
            }
        }
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.table.lock().remove(&self.transfer.key);
        // h2 drops `Queued` under its own lock, which dropping a stream would take again.
        *self.transfer.carrier.lock() = Carrier::Closed;
    }
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Queued<T> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}

impl<T: AsRef<[u8]>> Drop for Queued<T> {
    fn drop(&mut self) {
        self.transfer.queued.fetch_sub(self.data.as_ref().len(), SeqCst);
        self.transfer.sender.wake();
    }
}
