//! The flows of a UDP port, with their limits and the eviction of the longest idle one.
//!
//! UDP has no close, and a DNS client uses a new source port for each query. Without eviction, finished flows would fill
//! a port until their idle timeout.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::time::Instant;

use super::activity::Activity;
use super::socket::FlowAddrs;
use crate::limiter::{Limiter, LimiterConfig, Permit};
use crate::stats::{Counts, Reason};

/// How long a refused client's datagrams are dropped, so that a flood is not evaluated and logged per datagram.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(1);
/// The maximum number of refused flows to remember. They hold no permit, so they cannot lock others out.
const MAX_REFUSED: usize = 10_000;
/// Flows in use that one eviction may pass over, which bounds the work for a datagram of a flood.
const MAX_SKIPPED: usize = 64;

/// Identifies a flow. A later flow between the same addresses has another ID.
#[derive(Debug, Clone, Copy)]
pub struct FlowId {
    addrs: FlowAddrs,
    serial: u64,
}

/// The flows of one socket. Dropping a `T` must end its flow.
pub struct FlowTable<T> {
    limiter: Arc<Limiter>,
    flows: HashMap<FlowAddrs, Flow<T>>,
    /// The eviction order. It lists every flow in the group `None`, and again under its address if that has a limit.
    /// Only an eviction updates the times, so that a datagram costs no reordering.
    by_idle_time: BTreeMap<Position, FlowAddrs>,
    refused: HashSet<FlowAddrs>,
    /// When each entry of `refused` expires, earliest first.
    refused_until: VecDeque<(Instant, FlowAddrs)>,
    /// Whether any flow of this socket has had a reply.
    has_reply: Arc<AtomicBool>,
    next_serial: u64,
}

/// A key in the eviction order: the group, the time of a datagram, and the flow's serial number. The group is an
/// address that has a limit, or `None` for the whole port.
type Position = (Option<IpAddr>, Instant, u64);

struct Flow<T> {
    value: T,
    serial: u64,
    activity: Arc<Activity>,
    /// The time under which the flow is listed in `by_idle_time`.
    indexed: Instant,
    permit: Permit,
}

impl<T> Flow<T> {
    fn positions(&self) -> impl Iterator<Item = Position> + use<T> {
        let time = self.indexed;
        let serial = self.serial;
        std::iter::once(None).chain(self.permit.address().map(Some)).map(move |group| (group, time, serial))
    }
}

impl<T> FlowTable<T> {
    /// Creates an empty table that records admissions and evictions in `counts`.
    pub fn new(limits: LimiterConfig, counts: Arc<Counts>) -> FlowTable<T> {
        FlowTable {
            limiter: Limiter::exact(limits, counts),
            flows: HashMap::new(),
            by_idle_time: BTreeMap::new(),
            refused: HashSet::new(),
            refused_until: VecDeque::new(),
            has_reply: Arc::default(),
            next_serial: 0,
        }
    }

    /// The flow between these addresses.
    pub fn get(&self, addrs: &FlowAddrs) -> Option<&T> {
        self.flows.get(addrs).map(|flow| &flow.value)
    }

    /// Every flow, in no order.
    pub fn iter(&self) -> impl Iterator<Item = (&FlowAddrs, &T)> {
        self.flows.iter().map(|(addrs, flow)| (addrs, &flow.value))
    }

    /// Adds the flow that `start` returns, unless there is no room or it has just been refused. At a limit, it replaces
    /// the longest idle flow under that limit if `may_evict`.
    pub fn admit(
        &mut self,
        addrs: FlowAddrs,
        may_evict: impl FnOnce() -> bool,
        start: impl FnOnce(FlowId, Arc<Activity>) -> T,
    ) -> Option<&T> {
        if self.is_refused(&addrs) {
            return None;
        }
        self.remove(&addrs);
        let client = addrs.client;
        let permit = match self.enter_or_evict(client, may_evict) {
            Ok(permit) => permit,
            Err(reason) => {
                self.limiter.counts().record(reason, &client.ip());
                return None;
            }
        };

        let serial = self.next_serial;
        let activity = Arc::new(Activity::new(self.has_reply.clone()));
        self.next_serial += 1;
        let indexed = activity.last();
        let value = start(FlowId { addrs, serial }, activity.clone());
        let flow = Flow { value, serial, activity, indexed, permit };
        self.by_idle_time.extend(flow.positions().map(|position| (position, addrs)));
        Some(&self.flows.entry(addrs).or_insert(flow).value)
    }

    /// Gets a permit for `client`. At a limit, it evicts the longest idle flow under that limit if `may_evict` agrees.
    fn enter_or_evict(
        &mut self,
        client: SocketAddr,
        may_evict: impl FnOnce() -> bool,
    ) -> Result<Permit, Reason> {
        let reason = match self.limiter.enter(client) {
            Ok(permit) => return Ok(permit),
            Err(reason) => reason,
        };
        let group = if reason == Reason::AddressShare { Limiter::address_key(client.ip()) } else { None };
        let oldest = self.longest_idle(group).ok_or(reason)?;
        if !may_evict() {
            return Err(reason);
        }
        self.remove(&oldest);
        self.limiter.counts().record_silently(Reason::Evicted);
        self.limiter.enter(client)
    }

    /// Removes a flow that has ended, unless it was evicted before. If it never opened, its client must wait.
    pub fn ended(&mut self, FlowId { addrs, serial }: FlowId) {
        let Some(flow) = self.flows.get(&addrs).filter(|flow| flow.serial == serial) else { return };
        if !flow.activity.is_open() && self.refused.len() < MAX_REFUSED {
            let is_new = self.refused.insert(addrs);
            if is_new {
                self.refused_until.push_back((Instant::now() + REFUSAL_BACKOFF, addrs));
            }
        }
        self.remove(&addrs);
    }

    fn is_refused(&mut self, addrs: &FlowAddrs) -> bool {
        let now = Instant::now();
        while let Some((_, expired)) = self.refused_until.pop_front_if(|(until, _)| *until <= now) {
            self.refused.remove(&expired);
        }
        self.refused.contains(addrs)
    }

    fn remove(&mut self, addrs: &FlowAddrs) {
        let Some(flow) = self.flows.remove(addrs) else { return };
        for position in flow.positions() {
            self.by_idle_time.remove(&position);
        }
    }

    /// Returns the longest idle flow that is not in use, among those of the address `group`, or among all for `None`.
    fn longest_idle(&mut self, group: Option<IpAddr>) -> Option<FlowAddrs> {
        let earliest = self.by_idle_time.first_key_value()?.0.1;
        let mut start = Bound::Included((group, earliest, 0));
        let mut skipped = 0;
        // Each flow is reordered at most once, unless it gets datagrams meanwhile.
        for _ in 0..self.flows.len() + MAX_SKIPPED {
            let (&position, &addrs) = self.by_idle_time.range((start, Bound::Unbounded)).next()?;
            if position.0 != group || skipped >= MAX_SKIPPED {
                return None;
            }
            start = Bound::Excluded(position);

            let flow = self.flows.get_mut(&addrs)?;
            let last = flow.activity.last();
            if last > flow.indexed {
                // The flow has had a datagram since it was listed, so it moves to its true position.
                for position in flow.positions() {
                    self.by_idle_time.remove(&position);
                }
                flow.indexed = last;
                self.by_idle_time.extend(flow.positions().map(|position| (position, addrs)));
            } else if flow.activity.is_in_use() {
                skipped += 1;
            } else {
                return Some(addrs);
            }
        }
        None
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio::time::advance;

    use super::super::activity::MIN_IDLE;
    use super::*;

    type Table = FlowTable<(FlowId, Arc<Activity>)>;

    fn table(max: usize) -> Table {
        FlowTable::new(LimiterConfig { max, address_share: 0.25, reserve: 0 }, Arc::new(Counts::new("test")))
    }

    fn addrs(client: &str) -> FlowAddrs {
        FlowAddrs { client: client.parse().unwrap(), local: None }
    }

    /// Opens a flow that has no reply yet.
    async fn send(table: &mut Table, client: &str) -> Option<Arc<Activity>> {
        advance(Duration::from_millis(1)).await;
        let (_, activity) = table.admit(addrs(client), || true, |id, activity| (id, activity))?;
        activity.opened();
        Some(activity.clone())
    }

    async fn query(table: &mut Table, client: &str) -> Option<Arc<Activity>> {
        send(table, client).await.inspect(|activity| activity.replied())
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_flow_is_evicted() {
        let mut table = table(2);
        let first = query(&mut table, "10.0.0.1:1").await.unwrap();
        query(&mut table, "10.0.0.1:2").await.unwrap();
        advance(Duration::from_millis(1)).await;
        first.received();
        assert!(table.admit(addrs("10.0.0.9:1"), || false, |id, activity| (id, activity)).is_none());
        query(&mut table, "10.0.0.1:3").await.unwrap();
        assert!(table.get(&addrs("10.0.0.1:1")).is_some() && table.get(&addrs("10.0.0.1:2")).is_none());
        assert_eq!((table.by_idle_time.len(), table.limiter.counts().of(Reason::Evicted)), (2, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_at_its_limit_evicts_its_own_flows() {
        let mut table = table(8);
        query(&mut table, "198.51.100.1:1").await.unwrap();
        for port in 1..100 {
            query(&mut table, &format!("[::ffff:198.51.100.2]:{port}")).await.unwrap();
        }
        assert!(table.get(&addrs("198.51.100.1:1")).is_some());
        assert_eq!((table.flows.len(), table.by_idle_time.len()), (3, 6));
    }

    #[tokio::test(start_paused = true)]
    async fn flows_in_use_are_passed_over() {
        let mut table = table(3);
        let call = query(&mut table, "10.0.0.1:1").await.unwrap();
        advance(MIN_IDLE).await;
        call.received();
        send(&mut table, "10.0.0.1:2").await.unwrap();
        query(&mut table, "10.0.0.1:3").await.unwrap();
        send(&mut table, "10.0.0.1:4").await.unwrap();
        assert!(table.get(&addrs("10.0.0.1:3")).is_none());
        assert!(send(&mut table, "10.0.0.1:5").await.is_none());
        advance(MIN_IDLE).await;
        assert!(send(&mut table, "10.0.0.1:5").await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_one_way_service_has_no_replies_to_wait_for() {
        let mut table = table(2);
        for port in 1..10 {
            send(&mut table, &format!("10.0.0.1:{port}")).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_client_waits_and_an_old_id_ends_nothing() {
        let mut table = table(2);
        let client = "10.0.0.1:1";
        let refused = table.admit(addrs(client), || true, |id, activity| (id, activity)).unwrap().0;
        table.ended(refused);
        assert!(send(&mut table, client).await.is_none());
        advance(REFUSAL_BACKOFF).await;
        send(&mut table, client).await.unwrap();
        table.ended(refused);
        assert!(table.get(&addrs(client)).is_some());
    }
}
