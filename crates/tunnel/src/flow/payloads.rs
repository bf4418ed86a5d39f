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

/// Oldest first, which is about the order in which h2 writes them.
#[derive(Debug, Default)]
pub(crate) struct Payloads(Mutex<VecDeque<Bytes>>);

/// A chunk that [`Payloads::share`] can return, until this is dropped.
pub(crate) struct Payload(Bytes, Option<Arc<Payloads>>);

impl Payloads {
    pub(crate) fn add(self: &Arc<Self>, data: Bytes) -> Payload {
        let queued =
            (data.len() >= MIN_SHARED).then(|| self.0.lock()).filter(|queued| queued.len() < MAX_CHUNKS);
        let owner = queued.map(|mut queued| queued.push_back(data.clone())).map(|()| self.clone());
        Payload(data, owner)
    }

    /// A reference to `slice`, if it is a part of a queued chunk.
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
        &self.0
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        let Some(mut queued) = self.1.as_ref().map(|payloads| payloads.0.lock()) else { return };
        if let Some(at) = queued.iter().position(|chunk| std::ptr::eq(&**chunk, &*self.0)) {
            queued.remove(at);
        }
    }
}
