//! The replay buffer: bytes that were sent and are not acknowledged.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::flow::payloads::Payloads;
use crate::limits::{MAX_SHARED_REPLAY, MIN_REPLAY, REPLAY_BUDGET};
use crate::replay_budget::ReplayBudget;

/// Smaller writes share an allocation.
const MIN_CHUNK: usize = 128;
/// Larger writes are split, so that the allocator reuses memory that is still in the CPU cache.
const MAX_CHUNK: usize = 64 << 10;
/// The chunks for which an idle tunnel keeps room.
const IDLE_CHUNKS: usize = 4;

pub(super) struct ReplayBuffer {
    /// The chunks, each with the stream offset of its first byte.
    chunks: VecDeque<(u64, Chunk)>,
    start: u64,
    end: u64,
    limit: usize,
    budget: Arc<ReplayBudget>,
    pub(super) payloads: Arc<Payloads>,
}

enum Chunk {
    Copied(Vec<u8>),
    Shared(Bytes),
}

impl std::ops::Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Chunk::Copied(data) => data,
            Chunk::Shared(data) => data,
        }
    }
}

impl ReplayBuffer {
    pub(super) fn new(limit: usize, budget: Arc<ReplayBudget>) -> ReplayBuffer {
        ReplayBuffer { chunks: VecDeque::new(), start: 0, end: 0, limit, budget, payloads: Arc::default() }
    }

    /// Returns the bytes acknowledged so far.
    pub(super) fn start(&self) -> u64 {
        self.start
    }

    /// Returns the bytes sent so far.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn len(&self) -> usize {
        (self.end - self.start) as usize
    }

    /// Returns how many more bytes fit. A buffer may grow to a quarter of the unused budget, so peers that never
    /// acknowledge cannot take all of it.
    pub(super) fn room(&self) -> usize {
        let share = REPLAY_BUDGET.saturating_sub(self.budget.0.load(Relaxed)) / 4;
        share.max(MIN_REPLAY).min(self.limit).saturating_sub(self.len())
    }

    /// Appends sent data, as a reference to its queued chunk if possible, and otherwise as a copy.
    pub(super) fn push(&mut self, data: &[u8]) {
        let charged = self.charge();
        match self.payloads.share(data) {
            Some(shared) if self.budget.0.load(Relaxed) < MAX_SHARED_REPLAY => {
                self.chunks.push_back((self.end, Chunk::Shared(shared)));
                self.end += data.len() as u64;
            }
            _ => {
                for chunk in data.chunks(MAX_CHUNK) {
                    self.copy(chunk);
                }
            }
        }
        if self.charge() > charged {
            self.budget.0.fetch_add(self.charge() - charged, Relaxed);
        }
    }

    fn copy(&mut self, data: &[u8]) {
        match self.chunks.back_mut() {
            Some((_, Chunk::Copied(last))) if last.capacity() - last.len() >= data.len() => {
                last.extend_from_slice(data)
            }
            _ => {
                let mut chunk = Vec::with_capacity(data.len().max(MIN_CHUNK));
                chunk.extend_from_slice(data);
                self.chunks.push_back((self.end, Chunk::Copied(chunk)));
            }
        }
        self.end += data.len() as u64;
    }

    /// Frees everything before `offset`, which must be within the buffer.
    pub(super) fn acknowledge(&mut self, offset: u64) {
        let charged = self.charge();
        self.start = offset;
        while self.chunks.front().is_some_and(|(start, chunk)| start + chunk.len() as u64 <= offset) {
            self.chunks.pop_front();
        }
        if self.len() < MIN_CHUNK {
            self.chunks.shrink_to(IDLE_CHUNKS);
        }
        if self.charge() < charged {
            self.budget.0.fetch_sub(charged - self.charge(), Relaxed);
        }
    }

    /// Returns some of the bytes from `offset` on, which must be within the buffer.
    pub(super) fn at(&self, offset: u64) -> &[u8] {
        let (start, chunk) = &self.chunks[self.chunks.partition_point(|(start, _)| *start <= offset) - 1];
        &chunk[(offset - start) as usize..]
    }

    /// Returns the bytes that count against the budget. They are rounded down, so that small requests never write to
    /// the shared counter.
    fn charge(&self) -> usize {
        self.len() / MIN_REPLAY * MIN_REPLAY
    }
}

impl Drop for ReplayBuffer {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.charge(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_queued_chunks_are_shared_until_acknowledged() {
        let data: Bytes = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
        for (others, is_shared) in [(0, true), (MAX_SHARED_REPLAY, false)] {
            let mut buffer = ReplayBuffer::new(1 << 20, Arc::new(ReplayBudget(others.into())));
            let queued = buffer.payloads.add(data.slice(..200_000));
            // The last range reaches beyond the queued chunk.
            for range in [0..9, 9..100_000, 100_000..100_009, 100_009..300_000] {
                buffer.push(&data[range]);
            }
            drop(queued);
            assert_eq!(buffer.at(9).as_ptr() == data[9..].as_ptr(), is_shared);
            let mut replayed = Vec::new();
            while replayed.len() < data.len() {
                replayed.extend_from_slice(buffer.at(replayed.len() as u64));
            }
            assert!(replayed == data);
            buffer.acknowledge(100_000);
            assert!(data.is_unique());
        }
    }

    #[test]
    fn buffers_that_are_never_acknowledged_share_the_budget_and_return_it() {
        let others = REPLAY_BUDGET - (4 << 20);
        let budget = Arc::new(ReplayBudget(others.into()));
        let fill = |_| {
            let mut buffer = ReplayBuffer::new(512 << 10, budget.clone());
            while buffer.room() > 0 {
                buffer.push(&vec![0; buffer.room()]);
            }
            buffer
        };
        let buffers: Vec<_> = (0..40).map(fill).collect();
        assert_eq!((buffers[0].len(), buffers[39].len()), (512 << 10, MIN_REPLAY));
        assert!(buffers.iter().map(|buffer| buffer.len() - MIN_REPLAY).sum::<usize>() <= 4 << 20);
        drop(buffers);
        assert_eq!(budget.0.load(Relaxed), others);
    }
}
