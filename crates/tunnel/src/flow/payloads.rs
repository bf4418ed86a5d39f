//! The large chunks in h2's send queues, by address. h2 writes plain slices, and this lets a replay buffer keep a
//! reference to their memory. A copy would cost a sixth of the bulk rate on loopback.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

/// Smaller slices are cheap to copy, and could keep a much larger allocation alive.
const MIN_SHARED: usize = 48 << 10;

static QUEUED: Mutex<BTreeMap<usize, Bytes>> = Mutex::new(BTreeMap::new());

/// A chunk that [`find`] can return, until this is dropped.
pub(crate) struct Payload(Bytes);

impl Payload {
    pub(crate) fn new(data: Bytes) -> Payload {
        if data.len() >= MIN_SHARED {
            let _replaced = QUEUED.lock().insert(data.as_ptr().addr(), data.clone());
        }
        Payload(data)
    }
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Payload {
    fn drop(&mut self) {
        if self.0.len() >= MIN_SHARED {
            // Dropped after the lock is released, since its owner may be another payload.
            let _removed = QUEUED.lock().remove(&self.0.as_ptr().addr());
        }
    }
}

/// A reference to the memory of `slice`. `Bytes` are immutable, so any chunk that spans it will do.
pub(crate) fn find(slice: &[u8]) -> Option<Bytes> {
    if slice.len() < MIN_SHARED {
        return None;
    }
    let queued = QUEUED.lock();
    let (_, chunk) = queued.range(..=slice.as_ptr().addr()).next_back()?;
    (slice.as_ptr_range().end <= chunk.as_ptr_range().end).then(|| chunk.slice_ref(slice))
}
