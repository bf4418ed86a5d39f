//! The state machine of one end. It does no I/O: the caller passes the bytes that it has read, and a function that
//! writes.

use std::io::{self, ErrorKind, IoSlice};
use std::task::{Poll, ready};

use super::record::{HEADER, MAX_COUNT, Record};
use super::replay::ReplayBuffer;
use crate::limits::{ACK_AFTER, ACK_WITH_DATA_AFTER, MAX_FRAME};

/// The maximum slices of data per write. `io/write_buffer.rs` passes its buffer, and a frame's header and payload.
const SLICES: usize = 3;
/// The maximum length of a data record. Room in the replay buffer is checked only between records, and acknowledgments
/// wait for their end.
const MAX_RECORD: usize = 2 * MAX_FRAME as usize;

/// The result of a handshake that resumes a stream.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Offsets {
    pub(super) attempt: u64,
    /// The bytes that the peer reported as received. This end sends from there.
    pub(super) send: u64,
    /// The bytes that this end reported as received. More may have arrived on the old connection since.
    pub(super) receive: u64,
}

impl Offsets {
    /// Takes the number of the agent's attempt, and the byte counts that the peer and this end have reported.
    pub fn new(attempt: u64, send: u64, receive: u64) -> Offsets {
        Offsets { attempt, send, receive }
    }
}

/// Why a stream does not continue on a new connection. Its state is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ResumeError {
    /// One end has closed the stream.
    #[error("the tunnel is closed")]
    Closed,
    /// Another attempt has won.
    #[error("this attempt or a later one has already resumed the tunnel")]
    Superseded,
    /// The peer reports more than was sent, or less than it has acknowledged.
    #[error("the byte count is outside the replay buffer")]
    Offset,
}

pub(super) struct Machine {
    pub(super) replay: ReplayBuffer,
    /// The bytes delivered so far.
    received: u64,
    /// The attempt that opened the current connection.
    attempt: u64,
    /// The state when the current connection began, unless it is the first.
    resumed_at: Option<ResumePoint>,
    tx: Tx,
    rx: Rx,
    /// Whether [`Record::End`] follows the data.
    is_finishing: bool,
    has_ended: bool,
}

/// The state at a resumption, against which the next one measures progress.
#[derive(Clone, Copy)]
struct ResumePoint {
    /// The bytes that the peer had received.
    sent: u64,
    /// The bytes that this end had received.
    received: u64,
    /// Whether any bytes had to be sent again.
    had_backlog: bool,
}

/// The sending direction of the current connection.
#[derive(Default)]
struct Tx {
    /// The stream offset of the next byte to write.
    offset: u64,
    /// The headers of up to two records, of which the last `unsent` bytes remain.
    headers: [u8; 2 * HEADER],
    unsent: usize,
    /// What remains of the current data record.
    remaining: usize,
    /// The offset at which an acknowledgment was last requested.
    requested: Option<u64>,
    sent_end: bool,
}

/// The receiving direction of the current connection.
#[derive(Default)]
struct Rx {
    /// The stream offset of the next byte to arrive. It is behind `Machine::received` while the peer repeats bytes.
    offset: u64,
    acknowledged: u64,
    /// The next record's header, of which `filled` bytes have arrived.
    header: [u8; HEADER],
    filled: usize,
    /// What remains of the current data record.
    remaining: usize,
    is_ack_requested: bool,
}

impl Machine {
    pub(super) fn new(replay: ReplayBuffer) -> Machine {
        Machine {
            replay,
            received: 0,
            attempt: 0,
            resumed_at: None,
            tx: Tx::default(),
            rx: Rx::default(),
            is_finishing: false,
            has_ended: false,
        }
    }

    pub(super) fn received(&self) -> u64 {
        self.received
    }

    pub(super) fn attempt(&self) -> u64 {
        self.attempt
    }

    #[cfg(any(test, fuzzing))]
    pub(super) fn unacknowledged(&self) -> usize {
        self.replay.len()
    }

    /// Returns the bytes that precede the peer's next header.
    pub(super) fn expected(&self) -> usize {
        self.rx.remaining
    }

    /// Returns whether nothing more will be received.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn abort(&mut self) {
        self.has_ended = true;
    }

    /// Sends [`Record::End`] after the data.
    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    /// Checks that the stream could continue from these offsets.
    pub(super) fn check(&self, Offsets { attempt, send, receive }: Offsets) -> Result<(), ResumeError> {
        if self.has_ended {
            return Err(ResumeError::Closed);
        }
        if attempt <= self.attempt {
            return Err(ResumeError::Superseded);
        }
        let is_possible =
            (self.replay.start()..=self.replay.end()).contains(&send) && receive <= self.received;
        if is_possible { Ok(()) } else { Err(ResumeError::Offset) }
    }

    /// Returns whether the current connection has brought a PING closer to its acknowledgment, given the offsets of the
    /// next. The PING waits behind this end's backlog, and the acknowledgment behind the peer's.
    pub(super) fn has_progressed(&self, next: Offsets) -> bool {
        let Some(start) = self.resumed_at else { return true };
        if start.had_backlog { next.send > start.sent } else { self.received > start.received }
    }

    /// Continues on a new connection.
    pub(super) fn resume(&mut self, offsets: Offsets) -> Result<(), ResumeError> {
        self.check(offsets)?;
        self.attempt = offsets.attempt;
        let had_backlog = offsets.send < self.replay.end();
        self.resumed_at = Some(ResumePoint { sent: offsets.send, received: self.received, had_backlog });
        self.replay.acknowledge(offsets.send);
        self.tx = Tx { offset: offsets.send, ..Tx::default() };
        self.rx = Rx { offset: offsets.receive, acknowledged: offsets.receive, ..Rx::default() };
        Ok(())
    }

    /// Decodes in place: moves the new data to the start of `input`, and returns its length.
    pub(super) fn receive(&mut self, input: &mut [u8]) -> io::Result<usize> {
        let rx = &mut self.rx;
        let mut at = 0;
        let mut length = 0;
        while at < input.len() && !self.has_ended {
            if rx.remaining > 0 {
                let count = rx.remaining.min(input.len() - at);
                // Bytes that have already arrived on the previous connection are dropped.
                let repeated = (self.received - rx.offset).min(count as u64) as usize;
                if at + repeated != length {
                    input.copy_within(at + repeated..at + count, length);
                }
                at += count;
                length = length + count - repeated;
                rx.remaining -= count;
                rx.offset += count as u64;
                self.received = self.received.max(rx.offset);
                continue;
            }

            rx.header[rx.filled] = input[at];
            at += 1;
            rx.filled = (rx.filled + 1) % HEADER;
            if rx.filled > 0 {
                continue;
            }
            match Record::decode(rx.header) {
                Some(Record::Data(0)) => rx.is_ack_requested = true,
                Some(Record::Data(count)) => rx.remaining = count as usize,
                Some(Record::Ack(count)) if self.replay.start() + u64::from(count) <= self.tx.offset => {
                    self.replay.acknowledge(self.replay.start() + u64::from(count));
                }
                Some(Record::End) => self.has_ended = true,
                Some(Record::Ack(_)) | None => {
                    self.has_ended = true;
                    return Err(io::Error::new(ErrorKind::InvalidData, "invalid resumption record"));
                }
            }
        }
        Ok(length)
    }

    /// Writes what is due, and then as much of `data` as `write` takes, so this layer adds no queue. The caller must
    /// offer the rest again, since a header may have announced it. Returns 0 if the replay buffer is full.
    pub(super) fn send(
        &mut self,
        data: &[IoSlice<'_>],
        mut write: impl FnMut(&[IoSlice<'_>]) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        loop {
            if self.tx.unsent == 0
                && self.tx.remaining == 0
                && !self.begin_record(data.iter().map(|slice| slice.len()).sum())
            {
                return Poll::Ready(Ok(0));
            }

            let tx = &mut self.tx;
            let is_replaying = tx.offset < self.replay.end();
            let replayed = [IoSlice::new(if is_replaying { self.replay.at(tx.offset) } else { &[] })];
            let mut slices = [IoSlice::new(&tx.headers[2 * HEADER - tx.unsent..]); 1 + SLICES];
            let mut count = usize::from(tx.unsent > 0);
            for slice in first_bytes(if is_replaying { &replayed } else { data }, tx.remaining).take(SLICES) {
                slices[count] = IoSlice::new(slice);
                count += 1;
            }
            if count == 0 {
                return Poll::Ready(Ok(0));
            }

            let written = ready!(write(&slices[..count]))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            let payload = written.saturating_sub(tx.unsent);
            tx.unsent -= written - payload;
            tx.remaining -= payload;
            tx.offset += payload as u64;
            if payload > 0 && !is_replaying {
                for slice in first_bytes(data, payload) {
                    self.replay.push(slice);
                }
                return Poll::Ready(Ok(payload));
            }
        }
    }

    /// Prepares the next headers, and returns whether there are any.
    fn begin_record(&mut self, offered: usize) -> bool {
        let tx = &mut self.tx;
        let rx = &mut self.rx;
        if tx.sent_end {
            return false;
        }
        let backlog = self.replay.end() - tx.offset;
        let length =
            if backlog == 0 && offered > 0 { offered.min(self.replay.room()) } else { backlog as usize };
        tx.remaining = length.min(MAX_RECORD);
        if tx.remaining > 0 {
            tx.prepend(Record::Data(tx.remaining as u32));
        } else if offered > 0 && tx.requested != Some(tx.offset) {
            // The replay buffer is full, so an empty record requests an acknowledgment.
            tx.requested = Some(tx.offset);
            tx.prepend(Record::Data(0));
        } else if offered == 0 && self.is_finishing {
            tx.sent_end = true;
            tx.prepend(Record::End);
        }

        let owed = (rx.offset - rx.acknowledged).min(MAX_COUNT.into());
        let threshold = if tx.unsent > 0 { ACK_WITH_DATA_AFTER } else { ACK_AFTER };
        let is_requested = std::mem::take(&mut rx.is_ack_requested);
        if (is_requested && owed > 0) || owed >= threshold {
            rx.acknowledged += owed;
            tx.prepend(Record::Ack(owed as u32));
        }
        tx.unsent > 0
    }
}

impl Tx {
    fn prepend(&mut self, record: Record) {
        self.unsent += HEADER;
        self.headers[2 * HEADER - self.unsent..][..HEADER].copy_from_slice(&record.encode());
    }
}

/// Returns the nonempty slices that make up the first `count` bytes of `data`, or all of it if it is shorter.
pub(super) fn first_bytes<'a>(data: &'a [IoSlice<'_>], mut count: usize) -> impl Iterator<Item = &'a [u8]> {
    data.iter().filter_map(move |slice| {
        let slice = &slice[..slice.len().min(count)];
        count -= slice.len();
        (!slice.is_empty()).then_some(slice)
    })
}
