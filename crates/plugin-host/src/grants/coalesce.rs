//! The sharing of one response among identical backend requests.
//!
//! A plugin usually looks in its `cache`, fetches after a miss, and stores the response. A second call can miss before the
//! first has stored it, and yet reach `fetch` only after the response has arrived. That call gets the same response, which
//! is what the cache would have given it a moment later.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Response;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::contract::head::Generation;
use crate::node::directory::SendError;

/// Maximum age of a response that a call gets after a cache miss.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Maximum responses that are kept after their calls have ended.
const MAX_KEPT: usize = 64;

pub(crate) type Fetched = Result<Arc<Response<Bytes>>, SendError>;
/// A key that is equal for requests that may share a response.
pub(crate) type Digest = ([u8; 32], Option<Generation>);

/// The coalesced requests of one plugin version.
#[derive(Default)]
pub(crate) struct Flights(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The requests that a running call has sent or waited for.
    open: HashMap<Digest, OpenFlight>,
    /// The responses whose calls have ended, oldest first, each with its number in that order.
    kept: VecDeque<(u64, Digest, Arrived)>,
    next_number: u64,
    /// The number of running calls that have missed the cache. Without any, no response is kept.
    misses: usize,
}

struct OpenFlight {
    flight: Weak<Flight>,
    arrived: Option<Arrived>,
}

struct Arrived {
    response: Arc<Response<Bytes>>,
    at: Instant,
}

/// A request that several calls wait for. If the call that sends it is canceled, another one takes over.
pub(crate) struct Flight {
    response: OnceCell<Fetched>,
    flights: Arc<Flights>,
    digest: Digest,
}

/// The coalesced requests of one call. It must be dropped when the call ends.
#[derive(Default)]
pub(crate) struct CallFlights {
    miss: Option<Miss>,
    /// The flights that the call has joined. They stay open until it ends.
    awaited: Vec<Arc<Flight>>,
    /// The requests that the call has made. If it repeats one, it wants a newer response.
    requested: Vec<Digest>,
}

/// The first cache miss of a call.
struct Miss {
    flights: Arc<Flights>,
    /// The responses from this number on may have been stored after the miss.
    next_number: u64,
}

/// The source of a coalesced request's response.
pub(crate) enum Joined {
    Arrived(Arc<Response<Bytes>>),
    InFlight(Arc<Flight>),
}

impl CallFlights {
    /// Notes that the call has missed the cache. Only its first miss counts.
    pub(crate) fn record_miss(&mut self, flights: &Arc<Flights>) {
        if self.miss.is_some() {
            return;
        }
        let mut table = flights.0.lock();
        table.misses += 1;
        self.miss = Some(Miss { flights: flights.clone(), next_number: table.next_number });
    }

    /// Joins an identical request, or starts a flight that others can join.
    pub(crate) fn join(&mut self, flights: &Arc<Flights>, digest: Digest) -> Joined {
        let is_repeated = self.requested.contains(&digest);
        self.requested.push(digest);

        let mut table = flights.0.lock();
        if !is_repeated
            && let Some(miss) = &self.miss
            && let Some(response) = table.missed_response(&digest, miss)
        {
            return Joined::Arrived(response);
        }

        let waiting = table.open.get(&digest).filter(|open| open.arrived.is_none());
        let flight = match waiting.and_then(|open| open.flight.upgrade()) {
            Some(flight) => flight,
            None => {
                let flight = Arc::new(Flight { response: OnceCell::new(), flights: flights.clone(), digest });
                table.open.insert(digest, OpenFlight { flight: Arc::downgrade(&flight), arrived: None });
                flight
            }
        };
        self.awaited.push(flight.clone());
        Joined::InFlight(flight)
    }
}

impl Table {
    /// A recent response that its own calls may not have stored yet at the time of the miss.
    fn missed_response(&self, digest: &Digest, miss: &Miss) -> Option<Arc<Response<Bytes>>> {
        let arrived = match self.open.get(digest) {
            Some(open) => open.arrived.as_ref()?,
            None => {
                let (number, _, arrived) = self.kept.iter().rfind(|(_, kept, _)| kept == digest)?;
                if *number < miss.next_number {
                    return None;
                }
                arrived
            }
        };
        (arrived.at.elapsed() < MAX_AGE).then(|| arrived.response.clone())
    }

    /// The entry of this flight, unless a newer one for the same request has replaced it.
    fn entry_of(&mut self, flight: &Flight) -> Option<&mut OpenFlight> {
        self.open.get_mut(&flight.digest).filter(|open| std::ptr::eq(open.flight.as_ptr(), flight))
    }
}

impl Flight {
    /// Waits for the response. `send` runs only if no other call is sending the request.
    pub(crate) async fn response(&self, send: impl Future<Output = Fetched>) -> Fetched {
        let send_and_record = || async {
            let fetched = send.await;
            self.record(&fetched);
            fetched
        };
        self.response.get_or_init(send_and_record).await.clone()
    }

    /// Closes the flight to further calls, or steady traffic could keep its response alive forever.
    fn record(&self, fetched: &Fetched) {
        let mut table = self.flights.0.lock();
        let Some(open) = table.entry_of(self) else { return };
        match fetched {
            Ok(response) => open.arrived = Some(Arrived { response: response.clone(), at: Instant::now() }),
            Err(_) => {
                table.open.remove(&self.digest);
            }
        }
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        let mut table = self.flights.0.lock();
        let Some(open) = table.entry_of(self) else { return };
        let arrived = open.arrived.take();
        table.open.remove(&self.digest);
        if let Some(arrived) = arrived
            && table.misses > 0
        {
            if table.kept.len() == MAX_KEPT {
                table.kept.pop_front();
            }
            let number = table.next_number;
            table.next_number += 1;
            table.kept.push_back((number, self.digest, arrived));
        }
    }
}

impl Drop for Miss {
    fn drop(&mut self) {
        let mut table = self.flights.0.lock();
        table.misses -= 1;
        if table.misses == 0 {
            table.kept.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const DIGEST: Digest = ([1; 32], None);

    fn after_miss(flights: &Arc<Flights>) -> CallFlights {
        let mut call = CallFlights::default();
        call.record_miss(flights);
        call
    }

    /// Returns whether the call has sent the request itself.
    fn fetch(call: &mut CallFlights, flights: &Arc<Flights>) -> bool {
        let Joined::InFlight(flight) = call.join(flights, DIGEST) else { return false };
        let mut has_sent = false;
        let send = async {
            has_sent = true;
            Ok(Arc::default())
        };
        assert!(flight.response(send).now_or_never().is_some());
        has_sent
    }

    #[test]
    fn a_miss_before_the_store_does_not_fetch_again() {
        let flights = Arc::default();
        let mut first = after_miss(&flights);
        let mut missed_before_response = after_miss(&flights);
        assert!(fetch(&mut first, &flights));
        let mut missed_after_response = after_miss(&flights);
        assert!(!fetch(&mut after_miss(&flights), &flights), "the first call is still running");
        drop(first);
        assert!(!fetch(&mut missed_before_response, &flights));
        assert!(!fetch(&mut missed_after_response, &flights));
    }

    #[test]
    fn other_calls_get_a_new_response() {
        let flights = Arc::default();
        let _bystander = after_miss(&flights);
        let mut first = after_miss(&flights);
        assert!(fetch(&mut first, &flights));
        assert!(fetch(&mut first, &flights), "it repeats its request");
        assert!(fetch(&mut CallFlights::default(), &flights), "it does not use the cache");
        drop(first);
        assert!(fetch(&mut after_miss(&flights), &flights), "the first call has chosen not to store it");
    }

    #[test]
    fn nothing_outlives_the_calls() {
        let flights: Arc<Flights> = Arc::default();
        let bystander = after_miss(&flights);
        for _ in 0..2 * MAX_KEPT {
            assert!(fetch(&mut after_miss(&flights), &flights));
        }
        assert_eq!(flights.0.lock().kept.len(), MAX_KEPT);
        drop(bystander);
        let table = flights.0.lock();
        assert!(table.kept.is_empty() && table.open.is_empty());
    }
}
