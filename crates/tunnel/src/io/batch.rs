//! The bytes that wait for one write.

use std::cell::Cell;

/// The number of unused bytes at the start of the buffer.
///
/// Large allocations are page-aligned, and rustls copies plaintext to offset 5 of one, after the record header. AMD Zen
/// 3 and 4 copy several times slower when the destination's page offset is a few bytes above the source's.
const PADDING: usize = 64;
/// A buffer that has grown beyond this many bytes is not kept for reuse.
const MAX_SPARE: usize = 256 << 10;

thread_local! {
    /// The connections of a thread take turns, so they share one buffer, which stays in the CPU cache.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// A queue of bytes that holds no memory while it is empty, since there can be many idle connections.
#[derive(Debug, Default)]
pub(super) struct Batch {
    buffer: Vec<u8>,
    /// The offset of the first byte that has not been written.
    start: usize,
}

impl Batch {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    pub(super) fn len(&self) -> usize {
        self.bytes().len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        if self.buffer.is_empty() {
            self.buffer = SPARE.take();
            self.start = PADDING;
            self.buffer.resize(self.start, 0);
        }
        self.buffer.extend_from_slice(data);
    }

    /// Removes up to `count` bytes from the front.
    pub(super) fn consume(&mut self, count: usize) {
        if count < self.len() {
            self.start += count;
        } else {
            self.replace(Vec::new());
        }
    }

    /// Keeps only the memory that the remaining bytes need. Call it when they have to wait for the socket.
    pub(super) fn shrink(&mut self) {
        if self.len() < self.buffer.capacity() / 2 {
            self.replace(self.bytes().to_vec());
        }
    }

    /// Switches to `buffer`, and keeps the previous one as the thread's spare if it is larger than that, but not too
    /// large.
    fn replace(&mut self, buffer: Vec<u8>) {
        self.start = 0;
        let mut used = std::mem::replace(&mut self.buffer, buffer);
        used.clear();
        let spare = SPARE.take();
        let is_better = (spare.capacity()..=MAX_SPARE).contains(&used.capacity());
        SPARE.set(if is_better { used } else { spare });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_of_one_thread_keep_their_own_bytes() {
        let mut blocked = Batch::default();
        blocked.push(&[1; 50_000]);
        blocked.push(b"rest");
        blocked.consume(50_000);
        blocked.shrink();
        assert_eq!(blocked.buffer.capacity(), 4);

        let mut other = Batch::default();
        other.push(b"other");
        assert!(other.buffer.capacity() > 50_000, "it reuses the buffer");
        blocked.push(b" and more");
        assert_eq!(blocked.bytes(), b"rest and more");
        assert_eq!(other.bytes(), b"other");

        for mut batch in [blocked, other] {
            batch.consume(usize::MAX);
            assert!(batch.is_empty());
            assert_eq!(batch.buffer.capacity(), 0);
        }
    }
}
