//! The large chunks in one connection's send queue. h2 writes plain slices, and this lets the replay buffer keep a
//! reference to their chunk. A copy would cost a sixth of the bulk rate on loopback.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// Smaller slices are cheap to copy, and could keep a much larger allocation alive.
const MIN_SHARED: usize = 48 << 10;
/// Further chunks are copied, which keeps a search short. A transfer queues about two.
const MAX_CHUNKS: usize = 256;

/// The queued chunks, oldest first, which is about the order in which h2 writes them.
#[derive(Debug, Default)]
pub(crate) struct Payloads(Mutex<VecDeque<Bytes>>);

/// A chunk that [`Payloads::share`] can return, until this is dropped.
pub(crate) struct Payload {
    data: Bytes,
    /// The queue that lists the chunk, unless the chunk is too small or the queue was full.
    queue: Option<Arc<Payloads>>,
}

impl Payloads {
    /// Lists a chunk that is about to be sent, if it is worth sharing and there is room.
    pub(crate) fn add(self: &Arc<Self>, data: Bytes) -> Payload {
        if data.len() >= MIN_SHARED {
            let mut queued = self.0.lock();
            if queued.len() < MAX_CHUNKS {
                queued.push_back(data.clone());
                return Payload { data, queue: Some(self.clone()) };
            }
        }
        Payload { data, queue: None }
    }

    /// Returns a reference to `slice`, if it is a part of a queued chunk.
    pub(crate) fn share(&self, slice: &[u8]) -> Option<Bytes> {
        if slice.len() < MIN_SHARED {
            return None;
        }
        let queued = self.0.lock();
        let part = slice.as_ptr_range();
        let chunk = queued
            .iter()
            .find(|chunk| chunk.as_ptr() <= part.start && part.end <= chunk.as_ptr_range().end)?;
        Some(chunk.slice_ref(slice))
    }
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        let Some(queue) = &self.queue else { return };
        let mut queued = queue.0.lock();
        if let Some(at) = queued.iter().position(|chunk| std::ptr::eq(&**chunk, &*self.data)) {
            queued.remove(at);
        }
    }
}
