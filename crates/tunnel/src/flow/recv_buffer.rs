//! What a stream holds until its reader asks: small frames are joined, so that single bytes cost bytes.
//!
//! ```text
//!  h2 ── [x] [x] [x] [64 KiB] [x] ──► gather ──► [xxx] [64 KiB] [x] ──► reader
//! ```
//! h2 keeps each DATA frame by itself, at some 256 bytes apiece, and has one budget for the whole connection
//! ([`MAX_SMALL_FRAMES`](crate::limits::MAX_SMALL_FRAMES)): a stream of single bytes that nobody reads would use it up
//! and end the tunnel for everybody. `maintenance.rs` has all streams gathered long before. A node does the same with what its
//! HTTP/2 clients send.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;

use crate::limits::{MERGED_CHUNK, SMALL_FRAME};

/// A stream that has not arrived whole, and what was taken out of h2 for its reader in advance.
#[derive(Debug)]
pub struct RecvBuffer {
    stream: RecvStream,
    /// Bytes taken out of h2 whose window was not given back: those in `pile`, and those the reader has.
    unreleased: usize,
    queue: ChunkQueue,
}

impl RecvBuffer {
    /// `out`: bytes that were read from it already, and not released.
    pub fn new(stream: RecvStream, unreleased: usize) -> Self {
        RecvBuffer { stream, unreleased, queue: ChunkQueue::default() }
    }

    /// Bytes that arrived and whose window was not given back.
    pub fn used(&mut self) -> usize {
        self.stream.flow_control().used_capacity()
    }

    /// Gives the window of bytes back that the reader is done with.
    pub fn release(&mut self, bytes: usize) {
        self.unreleased = self.unreleased.saturating_sub(bytes);
        // It fails only for more than is held.
        let _ = self.stream.flow_control().release_capacity(bytes);
    }

    /// The next piece. Its window is given back by [`RecvBuffer::release`].
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        if let Some(chunk) = self.queue.pop() {
            return Poll::Ready(Some(Ok(chunk)));
        }
        let polled = self.stream.poll_data(cx);
        if let Poll::Ready(Some(Ok(data))) = &polled {
            self.unreleased += data.len();
        }
        polled
    }

    /// The trailers, after the last piece.
    pub fn poll_trailers(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<http::HeaderMap>, h2::Error>> {
        self.stream.poll_trailers(cx)
    }

    /// Was everything taken, trailers included?
    pub fn is_end_stream(&self) -> bool {
        self.queue.is_empty() && self.stream.is_end_stream()
    }

    /// Takes all that waits out of h2. Windows stay as they are: the reader gives them back.
    pub fn gather(&mut self) {
        let mut cx = Context::from_waker(Waker::noop());
        // h2 is asked only while it has bytes: a poll that finds none would take the place of the reader's waker, and
        // the reader would wait for ever.
        while self.used() > self.unreleased {
            // An end or a failure comes again when the reader asks.
            let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut cx) else { return };
            self.unreleased += data.len();
            self.queue.push(data);
        }
    }
}

/// Pieces in order. The last ones, while they are small, are in one buffer behind the others.
#[derive(Debug, Default)]
struct ChunkQueue {
    chunks: VecDeque<Bytes>,
    small: BytesMut,
}

impl ChunkQueue {
    fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.small.is_empty()
    }

    fn push(&mut self, data: Bytes) {
        if data.len() < SMALL_FRAME {
            self.small.extend_from_slice(&data);
        }
        if self.small.len() >= MERGED_CHUNK || data.len() >= SMALL_FRAME && !self.small.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.small).freeze());
        }
        if data.len() >= SMALL_FRAME {
            self.chunks.push_back(data);
        }
    }

    /// Keeps no room once it is empty: streams are many.
    fn pop(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.pop_front();
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
        chunk.or_else(|| (!self.small.is_empty()).then(|| std::mem::take(&mut self.small).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes out after these lengths went in, as lengths; the bytes themselves are compared here.
    fn through(lengths: &[usize]) -> Vec<usize> {
        let mut queue = ChunkQueue::default();
        let mut whole = Vec::new();
        for (n, length) in lengths.iter().enumerate() {
            let data = vec![n as u8; *length];
            whole.extend_from_slice(&data);
            queue.push(data.into());
        }
        let chunks: Vec<Bytes> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(chunks.concat(), whole, "in order, and whole");
        assert!(queue.is_empty());
        chunks.iter().map(Bytes::len).collect()
    }

    #[test]
    fn small_chunks_are_merged_and_large_ones_are_not_copied() {
        assert_eq!(through(&[1; 1_000]), [1_000]);
        assert_eq!(through(&[1, 2, SMALL_FRAME, 3, 4]), [3, SMALL_FRAME, 7]);
        assert_eq!(through(&[SMALL_FRAME, SMALL_FRAME, 0, 5]), [SMALL_FRAME, SMALL_FRAME, 5]);
        assert_eq!(through(&[0, 0]), [0; 0]);
        assert_eq!(through(&vec![1; MERGED_CHUNK + 10]), [MERGED_CHUNK, 10]);
    }

    #[test]
    fn an_emptied_queue_holds_no_memory() {
        let mut queue = ChunkQueue::default();
        (0..100).for_each(|_| queue.push(vec![0; SMALL_FRAME].into()));
        while queue.pop().is_some() {}
        assert_eq!((queue.chunks.capacity(), queue.small.capacity()), (0, 0));
    }
}
