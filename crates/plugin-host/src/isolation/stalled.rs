//! What waits on a client, and is evicted when a limit is reached. That is fair even if all clients share an address.

use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;
use smol_str::SmolStr;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::isolation::fairness::Client;

/// The instances of a node that wait for the next chunk of a body.
#[derive(Default)]
pub(crate) struct Parking(Mutex<(u64, BTreeMap<u64, Waiting>)>);

struct Waiting {
    /// Its type is erased, since an instance in turn holds this.
    instance: Box<dyn Any + Send>,
    plugin: SmolStr,
    client: Client,
    owner: Option<Waker>,
}

/// An instance in the [`Parking`]. Dropping this drops it.
pub(crate) struct Parked(Arc<Parking>, u64);

impl Parking {
    pub(crate) fn park(
        self: &Arc<Self>,
        instance: Box<dyn Any + Send>,
        plugin: SmolStr,
        client: Client,
    ) -> Parked {
        let (last, all) = &mut *self.0.lock();
        *last += 1;
        all.insert(*last, Waiting { instance, plugin, client, owner: None });
        Parked(self.clone(), *last)
    }

    /// Drops the instance that has waited longest, of the client with the most. Returns `false` if there is none.
    pub(crate) fn evict(&self, plugin: Option<&str>) -> bool {
        let mut parked = self.0.lock();
        let mut clients = HashMap::<Client, (usize, Reverse<u64>)>::new();
        for (key, waiting) in
            parked.1.iter().filter(|(_, waiting)| plugin.is_none_or(|name| waiting.plugin == name))
        {
            clients.entry(waiting.client).or_insert((0, Reverse(*key))).0 += 1;
        }
        let evicted = clients.into_values().max().and_then(|(_, Reverse(key))| parked.1.remove(&key));
        drop(parked);
        let Some(evicted) = evicted else { return false };
        if let Some(owner) = &evicted.owner {
            owner.wake_by_ref();
        }
        true
    }
}

impl Parked {
    /// Has `owner` woken on eviction. Returns `false` if that has happened.
    pub(crate) fn watch(&self, owner: &Waker) -> bool {
        self.0.0.lock().1.get_mut(&self.1).map(|waiting| waiting.owner = Some(owner.clone())).is_some()
    }

    pub(crate) fn take(&self) -> Option<Box<dyn Any + Send>> {
        Some(self.0.0.lock().1.remove(&self.1)?.instance)
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        self.take();
    }
}

/// The bytes of the bodies that are buffered for one plugin.
pub(crate) struct Buffers {
    max: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    last: u64,
    total: usize,
    bodies: HashMap<u64, (usize, Instant, CancellationToken)>,
}

/// One body's part of the [`Buffers`].
pub(crate) struct Buffer {
    all: Arc<Buffers>,
    key: u64,
    pub(crate) evicted: CancellationToken,
}

impl Buffers {
    pub(crate) fn new(max: usize) -> Arc<Buffers> {
        Arc::new(Buffers { max, held: Mutex::default() })
    }

    pub(crate) fn enter(self: &Arc<Self>) -> Buffer {
        let held = &mut *self.held.lock();
        let evicted = CancellationToken::new();
        held.last += 1;
        held.bodies.insert(held.last, (0, Instant::now(), evicted.clone()));
        Buffer { all: self.clone(), key: held.last, evicted }
    }
}

impl Held {
    fn remove(&mut self, key: u64) {
        if let Some((bytes, _, evicted)) = self.bodies.remove(&key) {
            self.total -= bytes;
            evicted.cancel();
        }
    }
}

impl Buffer {
    /// Returns the function that records its size. Over the limit, that evicts by bytes × time since they last grew.
    pub(crate) fn meter(&self) -> impl Fn(usize) + use<> {
        let all = self.all.clone();
        let key = self.key;
        move |bytes| {
            let held = &mut *all.held.lock();
            let now = Instant::now();
            let Some((size, grown, _)) = held.bodies.get_mut(&key) else { return };
            held.total = held.total - *size + bytes;
            *size = bytes;
            *grown = now;
            while held.total > all.max
                && let Some((&key, _)) = held
                    .bodies
                    .iter()
                    .max_by_key(|(_, (size, grown, _))| *size as u128 * (1 + (now - *grown).as_millis()))
            {
                held.remove(key);
            }
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.all.held.lock().remove(self.key);
    }
}
