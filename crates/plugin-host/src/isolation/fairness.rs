//! Limits that one client cannot use up for the others.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An IPv4 address, or the /64 of an IPv6 address. Calls without a request share the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Client(Option<IpAddr>);

impl Client {
    pub(crate) fn of(address: Option<IpAddr>) -> Client {
        Client(address.map(piko_net::client_prefix))
    }
}

/// A semaphore that serves waiting clients round-robin, however many calls each has queued.
pub(crate) struct FairQueue {
    permits: Arc<Semaphore>,
    /// A lock for each client that has calls in the queue. Only the holder of that lock waits for a permit.
    turns: Mutex<HashMap<Client, Arc<tokio::sync::Mutex<()>>>>,
}

/// A call in a [`FairQueue`].
struct Queued<'a> {
    queue: &'a FairQueue,
    client: Client,
    /// The client's lock. It is `None` only during drop.
    turn: Option<Arc<tokio::sync::Mutex<()>>>,
}

impl FairQueue {
    pub(crate) fn new(permits: usize) -> FairQueue {
        FairQueue { permits: Arc::new(Semaphore::new(permits)), turns: Mutex::default() }
    }

    pub(crate) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Waits for a permit. Returns `None` at once if the client already has `max_queued` calls in the queue.
    pub(crate) async fn acquire(&self, client: Client, max_queued: usize) -> Option<OwnedSemaphorePermit> {
        let turn = self.turns.lock().entry(client).or_default().clone();
        let queued = Queued { queue: self, client, turn: Some(turn) };
        let turn = queued.turn.as_ref()?;
        // One reference is the map's, and one this call's.
        let already_queued = Arc::strong_count(turn) - 2;
        if already_queued >= max_queued {
            return None;
        }
        let _turn = turn.lock().await;
        self.permits.clone().acquire_owned().await.ok()
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let mut turns = self.queue.turns.lock();
        let Some(turn) = self.turn.take() else { return };
        // If only the map shares the lock, this was the client's last call in the queue.
        if Arc::strong_count(&turn) == 2 {
            turns.remove(&self.client);
        }
    }
}

/// A limit without a queue. Any client may use all of it, because many users can share an address. A further quarter
/// is reserved for clients that hold less than a 64th.
pub(crate) struct FairLimit {
    max: usize,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    total: usize,
    by_client: HashMap<Client, usize>,
}

/// A permit of a [`FairLimit`].
pub(crate) struct FairPermit {
    limit: Arc<FairLimit>,
    client: Client,
}

impl FairLimit {
    pub(crate) fn new(max: u32) -> Arc<FairLimit> {
        Arc::new(FairLimit { max: max as usize, held: Mutex::default() })
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, client: Client) -> Option<FairPermit> {
        self.try_acquire_if(client, |_| true)
    }

    /// Takes a permit if one is free and `allows` agrees. `allows` is told whether the client may use a reserve.
    pub(crate) fn try_acquire_if(
        self: &Arc<Self>,
        client: Client,
        allows: impl FnOnce(bool) -> bool,
    ) -> Option<FairPermit> {
        let mut held = self.held.lock();
        let own = held.by_client.get(&client).copied().unwrap_or_default();
        let reserve = if own < self.max.div_ceil(64) { self.max.div_ceil(4) } else { 0 };
        if held.total >= self.max + reserve || !allows(reserve > 0) {
            return None;
        }
        held.total += 1;
        held.by_client.insert(client, own + 1);
        Some(FairPermit { limit: self.clone(), client })
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let mut held = self.limit.held.lock();
        held.total -= 1;
        let own = held.by_client.remove(&self.client).unwrap_or_default();
        if own > 1 {
            held.by_client.insert(self.client, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use futures_util::stream::FuturesUnordered;

    use super::*;

    fn client(address: &str) -> Client {
        Client::of(address.parse().ok())
    }

    #[test]
    fn the_reserve_is_for_other_clients() {
        let limit = FairLimit::new(128);
        let take = |address| std::iter::from_fn(|| limit.try_acquire(client(address))).collect::<Vec<_>>();
        let held = ["2001:db8::1", "2001:db8::2", "192.0.2.1", "::ffff:192.0.2.1"].map(take);
        assert_eq!(held.each_ref().map(Vec::len), [128, 0, 2, 0]);
        drop(held);
        assert!(limit.held.lock().by_client.is_empty());
    }

    #[tokio::test]
    async fn a_client_does_not_queue_behind_all_calls_of_another() {
        let queue = FairQueue::new(1);
        let held = queue.try_acquire();
        let addresses = ["192.0.2.1"; 20].into_iter().chain(["192.0.2.2"]);
        let call = |address| {
            let queue = &queue;
            async move { queue.acquire(client(address), 16).await.map(|_| address) }
        };
        let mut calls: FuturesUnordered<_> = addresses.map(call).collect();
        for _ in 0..4 {
            assert_eq!(calls.next().await, Some(None), "beyond the client's 16");
        }
        assert!(futures_util::poll!(calls.next()).is_pending());
        drop(held);
        let served: Vec<_> = calls.collect().await;
        assert_eq!((served.len(), served[1]), (17, Some("192.0.2.2")));
        assert!(queue.turns.lock().is_empty());
    }
}
