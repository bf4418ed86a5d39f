//! The state machine of one end. It does no I/O: the caller passes the bytes that it has read, and a function that writes.

use std::io::{self, ErrorKind, IoSlice};
use std::task::{Poll, ready};

use super::record::{HEADER, MAX_COUNT, Record};
use super::replay::ReplayBuffer;
use crate::limits::{ACK_AFTER, ACK_WITH_DATA_AFTER, MAX_FRAME};

/// Slices of data per write: see `io/write_buffer.rs`.
const SLICES: usize = 3;
/// Room in the replay buffer is checked between records, and acknowledgments wait for their end.
const MAX_RECORD: usize = 2 * MAX_FRAME as usize;

/// The result of a handshake that resumes a stream.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Offsets {
    pub(super) attempt: u64,
    /// What the peer reported as received. This end sends from there.
    pub(super) send: u64,
    /// What this end reported. More may have arrived on the old connection since.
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
    /// One end has closed it.
    #[error("the tunnel is closed")]
    Closed,
    /// One attempt wins.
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
    /// The bytes that the peer and this end had received then, and whether any bytes had to be sent again.
    resumed_at: Option<(u64, u64, bool)>,
    tx: Tx,
    rx: Rx,
    is_finishing: bool,
    has_ended: bool,
}

/// The sending direction of the current connection.
#[derive(Default)]
struct Tx {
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
    offset: u64,
    acknowledged: u64,
    header: [u8; HEADER],
    filled: usize,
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
            tx: Default::default(),
            rx: Default::default(),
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

    /// The bytes before the peer's next header.
    pub(super) fn expected(&self) -> usize {
        self.rx.remaining
    }

    /// Whether nothing more will be received.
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

    pub(super) fn check(&self, Offsets { attempt, send, receive }: Offsets) -> Result<(), ResumeError> {
        if self.has_ended {
            return Err(ResumeError::Closed);
        }
        if attempt <= self.attempt {
            return Err(ResumeError::Superseded);
        }
        let is_possible =
            (self.replay.start()..=self.replay.end()).contains(&send) && receive <= self.received;
        is_possible.then_some(()).ok_or(ResumeError::Offset)
    }

    /// Whether the current connection has brought a PING closer to its acknowledgment, given the offsets of the next.
    /// The PING waits behind this end's backlog, and the acknowledgment behind the peer's.
    pub(super) fn has_progressed(&self, next: Offsets) -> bool {
        self.resumed_at.is_none_or(
            |(sent, received, had_backlog)| {
                if had_backlog { next.send > sent } else { self.received > received }
            },
        )
    }

    /// Continues on a new connection.
    pub(super) fn resume(&mut self, offsets: Offsets) -> Result<(), ResumeError> {
        self.check(offsets)?;
        self.attempt = offsets.attempt;
        self.resumed_at = Some((offsets.send, self.received, offsets.send < self.replay.end()));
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
        tx.remaining = MAX_RECORD.min(match (self.replay.end() - tx.offset, offered) {
            (0, 1..) => offered.min(self.replay.room()),
            (backlog, _) => backlog as usize,
        });
        if tx.remaining > 0 || offered > 0 && tx.requested.replace(tx.offset) != Some(tx.offset) {
            tx.prepend(Record::Data(tx.remaining as u32));
        } else if offered == 0 && self.is_finishing {
            tx.sent_end = true;
            tx.prepend(Record::End);
        }
        let owed = (rx.offset - rx.acknowledged).min(MAX_COUNT.into());
        let threshold = if tx.unsent > 0 { ACK_WITH_DATA_AFTER } else { ACK_AFTER };
        if std::mem::take(&mut rx.is_ack_requested) && owed > 0 || owed >= threshold {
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

/// The nonempty slices that make up at most `count` bytes.
pub(super) fn first_bytes<'a>(data: &'a [IoSlice<'_>], mut count: usize) -> impl Iterator<Item = &'a [u8]> {
    data.iter().filter_map(move |slice| {
        let slice = &slice[..slice.len().min(count)];
        count -= slice.len();
        (!slice.is_empty()).then_some(slice)
    })
}
