//! The instances and buffered bodies that wait on a client, and are evicted when a limit is reached. Eviction is fair
//! even if all clients share an address.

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
pub(crate) struct Parking(Mutex<Instances>);

#[derive(Default)]
struct Instances {
    last_key: u64,
    /// The parked instances. Keys only grow, so the first has waited longest.
    by_key: BTreeMap<u64, Waiting>,
}

struct Waiting {
    /// The instance. Its type is erased, since an instance in turn holds the [`Parking`].
    instance: Box<dyn Any + Send>,
    plugin: SmolStr,
    client: Client,
    /// The task to wake if the instance is evicted.
    owner: Option<Waker>,
}

/// The instances among which [`Parking::evict`] chooses.
#[derive(Clone, Copy)]
pub(crate) enum EvictFrom<'a> {
    /// The instances of the plugin with this name.
    Plugin(&'a str),
    AnyPlugin,
}

/// A handle to an instance in the [`Parking`]. Dropping the handle drops the instance.
pub(crate) struct Parked {
    parking: Arc<Parking>,
    key: u64,
}

impl Parking {
    pub(crate) fn park(
        self: &Arc<Self>,
        instance: Box<dyn Any + Send>,
        plugin: SmolStr,
        client: Client,
    ) -> Parked {
        let mut parked = self.0.lock();
        parked.last_key += 1;
        let key = parked.last_key;
        parked.by_key.insert(key, Waiting { instance, plugin, client, owner: None });
        Parked { parking: self.clone(), key }
    }

    /// Drops the longest-waiting instance of the client that has the most. Returns `false` if there is none.
    pub(crate) fn evict(&self, from: EvictFrom<'_>) -> bool {
        let mut parked = self.0.lock();
        let Some(key) = parked.next_to_evict(from) else { return false };
        let Some(evicted) = parked.by_key.remove(&key) else { return false };
        // The instance is dropped, and its owner woken, outside the lock.
        drop(parked);
        if let Some(owner) = &evicted.owner {
            owner.wake_by_ref();
        }
        true
    }
}

impl Instances {
    /// The key of the instance that [`Parking::evict`] drops.
    fn next_to_evict(&self, from: EvictFrom<'_>) -> Option<u64> {
        let mut clients = HashMap::<Client, (usize, u64)>::new();
        for (&key, waiting) in &self.by_key {
            let is_candidate = match from {
                EvictFrom::Plugin(name) => waiting.plugin == name,
                EvictFrom::AnyPlugin => true,
            };
            if is_candidate {
                let (count, _oldest_key) = clients.entry(waiting.client).or_insert((0, key));
                *count += 1;
            }
        }
        let (_, key) =
            clients.into_values().max_by_key(|&(count, oldest_key)| (count, Reverse(oldest_key)))?;
        Some(key)
    }
}

impl Parked {
    /// Arranges for `owner` to be woken on eviction. Returns `false` if the instance has already been evicted.
    pub(crate) fn watch(&self, owner: &Waker) -> bool {
        let mut parked = self.parking.0.lock();
        let Some(waiting) = parked.by_key.get_mut(&self.key) else { return false };
        waiting.owner = Some(owner.clone());
        true
    }

    /// Takes the instance back. Returns `None` if it has been evicted or taken.
    pub(crate) fn take(&self) -> Option<Box<dyn Any + Send>> {
        let waiting = self.parking.0.lock().by_key.remove(&self.key)?;
        Some(waiting.instance)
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
    last_key: u64,
    total: usize,
    bodies: HashMap<u64, Body>,
}

struct Body {
    size: usize,
    /// When `size` was last recorded.
    grown_at: Instant,
    evicted: CancellationToken,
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

    /// Registers a body that has no bytes yet.
    pub(crate) fn enter(self: &Arc<Self>) -> Buffer {
        let held = &mut *self.held.lock();
        let evicted = CancellationToken::new();
        held.last_key += 1;
        held.bodies
            .insert(held.last_key, Body { size: 0, grown_at: Instant::now(), evicted: evicted.clone() });
        Buffer { all: self.clone(), key: held.last_key, evicted }
    }
}

impl Held {
    fn remove(&mut self, key: u64) {
        if let Some(body) = self.bodies.remove(&key) {
            self.total -= body.size;
            body.evicted.cancel();
        }
    }

    /// The key of the body with the largest product of its size and the time since it last grew.
    fn most_stalled(&self, now: Instant) -> Option<u64> {
        let score = |body: &Body| body.size as u128 * (1 + (now - body.grown_at).as_millis());
        self.bodies.iter().max_by_key(|(_, body)| score(body)).map(|(key, _)| *key)
    }
}

impl Buffer {
    /// Returns a function that records the body's size. While the total is over the limit, that function evicts the
    /// most stalled body, which may be this one.
    pub(crate) fn meter(&self) -> impl Fn(usize) + use<> {
        let all = self.all.clone();
        let key = self.key;
        move |bytes| {
            let held = &mut *all.held.lock();
            let now = Instant::now();
            let Some(body) = held.bodies.get_mut(&key) else { return };
            held.total = held.total - body.size + bytes;
            body.size = bytes;
            body.grown_at = now;

            while held.total > all.max
                && let Some(stalled) = held.most_stalled(now)
            {
                held.remove(stalled);
            }
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.all.held.lock().remove(self.key);
    }
}
