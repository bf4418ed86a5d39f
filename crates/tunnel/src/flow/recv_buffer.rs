//! The receive buffer of one stream, which merges small frames to avoid their per-frame overhead.
//!
//! ```text
//!  h2 ── [x] [x] [x] [64 KiB] [x] ──► gather ──► [xxx] [64 KiB] [x] ──► reader
//! ```
//! h2 stores each DATA frame separately, at about 256 bytes of overhead, against one budget for the whole connection
//! ([`MAX_SMALL_FRAMES`](crate::limits::MAX_SMALL_FRAMES)). An unread stream of single-byte frames would exhaust that
//! budget and close the tunnel, so `session/maintenance.rs` gathers all streams well before that. A node does the same
//! for its HTTP/2 clients, and an agent for its HTTP/2 services.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use h2::RecvStream;

use crate::limits::{MERGED_CHUNK, SMALL_FRAME};

/// A stream that is still arriving, with the data already taken out of h2 for its reader.
#[derive(Debug)]
pub struct RecvBuffer {
    stream: RecvStream,
    /// The bytes taken out of h2 whose window has not been released: those in `queue` and those the reader holds.
    unreleased: usize,
    queue: ChunkQueue,
}

impl RecvBuffer {
    /// Wraps `stream`. `unreleased` is the number of bytes already read from it but not yet released.
    pub fn new(stream: RecvStream, unreleased: usize) -> Self {
        RecvBuffer { stream, unreleased, queue: ChunkQueue::default() }
    }

    /// Returns the bytes received whose window has not been released.
    pub fn used(&mut self) -> usize {
        self.stream.flow_control().used_capacity()
    }

    /// Releases the window of bytes that the reader has consumed.
    pub fn release(&mut self, bytes: usize) {
        self.unreleased = self.unreleased.saturating_sub(bytes);
        // This fails only when releasing more than is held.
        let _ = self.stream.flow_control().release_capacity(bytes);
    }

    /// Polls for the next chunk. The caller releases its window with [`RecvBuffer::release`].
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

    /// Polls for the trailers, after the last chunk.
    pub fn poll_trailers(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<http::HeaderMap>, h2::Error>> {
        self.stream.poll_trailers(cx)
    }

    /// Returns whether everything has been read, including trailers.
    pub fn is_end_stream(&self) -> bool {
        self.queue.is_empty() && self.stream.is_end_stream()
    }

    /// Moves all pending data out of h2, like [`RecvBuffer::gather`]. Only the reader's own task may call this, and it
    /// is woken when more data arrives.
    pub fn read_ahead(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(cx) {
            self.unreleased += data.len();
            self.queue.push(data);
        }
    }

    /// Moves all pending data out of h2, merging small frames. Does not release any window; the reader does that.
    pub fn gather(&mut self) {
        let mut cx = Context::from_waker(Waker::noop());
        // Poll h2 only while it has data. A pending poll would replace the reader's waker, and the reader would hang.
        while self.used() > self.unreleased {
            // The reader sees EOF or the error again on its own poll.
            let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(&mut cx) else { return };
            self.unreleased += data.len();
            self.queue.push(data);
        }
    }
}

/// A FIFO of chunks. Consecutive small chunks at the tail are merged into one buffer.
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
        if data.len() >= SMALL_FRAME {
            self.seal_small();
            self.chunks.push_back(data);
            return;
        }
        self.small.extend_from_slice(&data);
        if self.small.len() >= MERGED_CHUNK {
            self.seal_small();
        }
    }

    /// Turns the merged small chunks, if there are any, into a chunk of their own.
    fn seal_small(&mut self) {
        if !self.small.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.small).freeze());
        }
    }

    /// Removes the first chunk. It frees the queue's memory once that is empty, since there can be many streams.
    fn pop(&mut self) -> Option<Bytes> {
        let chunk = self.chunks.pop_front();
        if self.chunks.is_empty() {
            self.chunks = VecDeque::new();
        }
        if chunk.is_none() && !self.small.is_empty() {
            return Some(std::mem::take(&mut self.small).freeze());
        }
        chunk
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pushes chunks of the given lengths, checks the bytes that come out, and returns the output chunk lengths.
    fn through(lengths: &[usize]) -> Vec<usize> {
        let mut queue = ChunkQueue::default();
        let mut whole = Vec::new();
        for (n, length) in lengths.iter().enumerate() {
            let data = vec![n as u8; *length];
            whole.extend_from_slice(&data);
            queue.push(data.into());
        }
        let chunks: Vec<Bytes> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(chunks.concat(), whole, "complete and in order");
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
        for _ in 0..100 {
            queue.push(vec![0; SMALL_FRAME].into());
        }
        while queue.pop().is_some() {}
        assert_eq!((queue.chunks.capacity(), queue.small.capacity()), (0, 0));
    }
}
