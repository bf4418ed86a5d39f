//! The table of open tunnels, for draining and for the inventory. A drained agent connects to another node before it
//! disconnects.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use piko_tunnel::Windows;
use piko_tunnel::liveness::lifecycle::Event;
use piko_tunnel::liveness::state::{CloseReason, Role};
use rand::seq::SliceRandom as _;
use tokio::sync::watch;

use super::memory_budget::MemoryBudget;
use super::record::{Connection, Resumption, Tunnel};
use crate::route::target::{Target, TargetId};
use crate::upstream::agent::{Agent, BundleName};

/// The maximum number of tunnels that one agent's start affects. Only clones of a machine have more, and their old
/// tunnels then time out.
const MAX_PER_INSTANCE: usize = 64;

/// The node's tunnels.
#[derive(Default)]
pub(crate) struct Tunnels {
    /// The grace period while the node is draining. Zero means no deadline.
    drain: watch::Sender<Option<Duration>>,
    table: Mutex<Table>,
    pub(in crate::upstream) suspended: MemoryBudget,
    /// A channel that has a receiver for each draining tunnel that still takes requests.
    serving: watch::Sender<()>,
}

/// One record per tunnel, and two indexes.
#[derive(Default)]
struct Table {
    records: HashMap<BundleName, Arc<Tunnel>>,
    /// The tunnels by the ticket secret of each of their resumable connections.
    by_ticket: HashMap<[u8; 16], Arc<Tunnel>>,
    /// The tunnels by the name that their agent keeps across restarts.
    by_instance: BTreeSet<([u8; 16], BundleName)>,
}

/// A guard that keeps a tunnel in the table. Dropping it closes any remaining lanes.
pub(in crate::upstream) struct Entry<'a> {
    tunnels: &'a Tunnels,
    pub(in crate::upstream) tunnel: Arc<Tunnel>,
}

/// A guard that keeps a connection in its tunnel's record, and its ticket valid.
pub(in crate::upstream) struct Attached<'a> {
    tunnels: &'a Tunnels,
    tunnel: &'a Tunnel,
    pub(in crate::upstream) connection: Arc<Connection>,
}

impl Tunnels {
    /// Adds a tunnel to the table.
    pub(in crate::upstream) fn enter(&self, agent: &Arc<Agent>, target: Arc<Target>) -> Entry<'_> {
        let tunnel = Arc::new(Tunnel::new(agent.clone(), target));
        let mut table = self.table.lock();
        table.records.insert(agent.bundle, tunnel.clone());
        if let Some(instance) = agent.instance {
            table.by_instance.insert((instance, agent.bundle));
        }
        Entry { tunnels: self, tunnel }
    }

    /// Adds a tunnel's own connection, or a lane, to its record.
    pub(in crate::upstream) fn attach<'a>(
        &'a self,
        tunnel: &'a Arc<Tunnel>,
        windows: &Arc<Windows>,
        from: SocketAddr,
        resumption: Option<Resumption>,
    ) -> Attached<'a> {
        if let Some((secret, _)) = &resumption {
            self.table.lock().by_ticket.insert(*secret, tunnel.clone());
        }
        let connection = Arc::new(Connection { line: windows.line().clone(), from: from.ip(), resumption });
        tunnel.connections.lock().push(connection.clone());
        tunnel.agent.traffic.add(windows);
        Attached { tunnels: self, tunnel, connection }
    }

    pub(in crate::upstream) fn get(&self, name: BundleName) -> Option<Arc<Tunnel>> {
        self.table.lock().records.get(&name).cloned()
    }

    /// Returns the connection that a ticket's secret resumes, and its tunnel.
    pub(in crate::upstream) fn by_ticket(&self, secret: [u8; 16]) -> Option<(Arc<Tunnel>, Arc<Connection>)> {
        let tunnel = self.table.lock().by_ticket.get(&secret)?.clone();
        let has_ticket =
            |connection: &&Arc<Connection>| connection.resumption.as_ref().is_some_and(|own| own.0 == secret);
        let connection = tunnel.connections.lock().iter().find(has_ticket)?.clone();
        Some((tunnel, connection))
    }

    /// Reports the start of the agent with this key to the tunnels of the instance's other processes.
    pub(in crate::upstream) fn instance_started(&self, instance: [u8; 16], key: u32) {
        let table = self.table.lock();
        let names = table
            .by_instance
            .range((instance, BundleName::MIN)..)
            .take_while(|(other, _)| *other == instance);
        for tunnel in names.take(MAX_PER_INSTANCE).filter_map(|(_, name)| table.records.get(name)) {
            if tunnel.target.kind().agent_key() != Some(key) {
                tunnel.line().send(Event::InstanceStarted);
            }
        }
    }

    /// Returns the tunnels whose own connection has not ended.
    fn open(&self) -> Vec<Arc<Tunnel>> {
        let mut all = self.all();
        all.retain(|tunnel| !tunnel.line().link().is_closed());
        all
    }

    fn all(&self) -> Vec<Arc<Tunnel>> {
        self.table.lock().records.values().cloned().collect()
    }

    /// Drains all tunnels with the given grace period and rejects new ones.
    pub(crate) fn drain(&self, grace: Duration) {
        self.drain.send_replace(Some(grace));
    }

    /// Accepts tunnels again. Agents that were already asked to drain still leave.
    pub(crate) fn admit(&self) {
        self.drain.send_replace(None);
    }

    /// Watches the grace period, which is `Some` while the node is draining.
    pub(in crate::upstream) fn draining(&self) -> watch::Receiver<Option<Duration>> {
        self.drain.subscribe()
    }

    /// Waits until the node is draining.
    pub(in crate::upstream) async fn until_draining(&self) {
        // The wait cannot fail, because `self` holds the sender.
        let _ = self.draining().wait_for(Option::is_some).await.map(drop);
    }

    /// Waits until the node has news for a tunnel in this role: any drain, or a shutdown if it is leaving already.
    pub(in crate::upstream) async fn until_drain_concerns(&self, role: Role) {
        let is_news = move |grace: &Option<Duration>| {
            grace.is_some_and(|grace| role < Role::Leaving || !grace.is_zero())
        };
        // The wait cannot fail, because `self` holds the sender.
        let _ = self.draining().wait_for(is_news).await.map(drop);
    }

    /// Marks a draining tunnel as still taking requests, until the guard is dropped.
    pub(in crate::upstream) fn keep_serving(&self) -> watch::Receiver<()> {
        self.serving.subscribe()
    }

    /// Waits until no draining tunnel takes requests.
    pub(in crate::upstream) async fn stopped_serving(&self) {
        self.serving.closed().await;
    }

    /// Returns the number of open tunnels, including draining ones.
    pub(crate) fn count(&self) -> usize {
        self.open().len()
    }

    /// Returns the number of records and index entries, for the simulation's check that none leaks.
    #[cfg(feature = "simulation")]
    pub(crate) fn entries(&self) -> usize {
        let table = self.table.lock();
        table.records.len() + table.by_ticket.len() + table.by_instance.len()
    }

    /// Returns the ID, the agent and the number of listeners of each open tunnel.
    pub(crate) fn agents(&self) -> Vec<(TargetId, Arc<Agent>, usize)> {
        self.open()
            .iter()
            .map(|tunnel| (tunnel.target.id(), tunnel.agent.clone(), tunnel.listeners()))
            .collect()
    }

    /// Returns the tunnels that the registry has no upstreams for, but that are suspended or still have streams.
    pub(crate) fn unrouted(&self) -> Vec<Arc<Target>> {
        self.all().iter().filter(|tunnel| tunnel.is_unrouted()).map(|tunnel| tunnel.target.clone()).collect()
    }

    /// Returns whether the agent's tunnel is suspended.
    pub(crate) fn is_suspended(&self, agent: &Agent) -> bool {
        self.get(agent.bundle).is_some_and(|tunnel| tunnel.line().is_suspended())
    }

    /// Drains one tunnel, or closes it if it is suspended. Returns `false` if it does not exist.
    pub(crate) fn drain_one(&self, id: TargetId) -> bool {
        let table = self.table.lock();
        let Some(tunnel) = table.records.values().find(|tunnel| tunnel.target.id() == id) else {
            return false;
        };
        tunnel.kick();
        true
    }

    /// Drains whole tunnels until they add up to `step` listeners, and returns their number of listeners. Together with
    /// the tunnels that are leaving already, they never have more than `max`.
    pub(in crate::upstream) fn shed(&self, step: usize, max: usize) -> usize {
        let routed = self.open().into_iter().filter(|tunnel| !tunnel.line().is_suspended());
        let (mut tunnels, leaving): (Vec<_>, Vec<_>) =
            routed.partition(|tunnel| tunnel.line().role() < Role::Leaving);
        let max = max.saturating_sub(leaving.iter().map(|tunnel| tunnel.listeners()).sum());

        let mut going = 0;
        // Shuffle, so that the same tunnels are not always picked.
        tunnels.shuffle(&mut rand::rng());
        for tunnel in tunnels {
            let listeners = tunnel.listeners();
            if going < step && listeners > 0 && going + listeners <= max {
                going += listeners;
                tunnel.line().advance(Role::Leaving);
            }
        }
        going
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.tunnel.abort(CloseReason::Ended);
        let Agent { bundle, instance, .. } = &*self.tunnel.agent;
        let mut table = self.tunnels.table.lock();
        table.records.remove(bundle);
        if let Some(instance) = instance {
            table.by_instance.remove(&(*instance, *bundle));
        }
    }
}

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        if let Some((secret, _)) = &self.connection.resumption {
            self.tunnels.table.lock().by_ticket.remove(secret);
        }
        self.tunnel.connections.lock().retain(|other| !Arc::ptr_eq(other, &self.connection));
        self.tunnel.line().notify();
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use piko_auth::AdmittedRequest;

    use super::*;
    use crate::route::target::Targets;
    use crate::route::target::tests::tunnel;
    use crate::upstream::agent::Grant;

    #[tokio::test]
    async fn shedding_skips_tunnels_with_too_many_listeners() {
        let tunnels = Tunnels::default();
        let targets = Targets::new(1);
        let enter = async |listeners| {
            let grant = Grant::new(AdmittedRequest::anonymous(None), &HeaderMap::new(), &Default::default());
            let agent = Arc::new(Agent::new(([127, 0, 0, 1], 1).into(), grant));
            let (opener, driver) = tunnel().await;
            let entry = tunnels.enter(&agent, targets.add(agent.kind(), opener));
            entry.tunnel.set_listeners(listeners);
            (entry, driver)
        };
        let is_leaving = |entry: &Entry<'_>| entry.tunnel.line().role() == Role::Leaving;
        let (small, _small) = enter(2).await;
        let (large, _large) = enter(10).await;
        assert_eq!(tunnels.shed(1, 5), 2, "a step is at least one tunnel");
        assert!(is_leaving(&small) && !is_leaving(&large));
        assert_eq!(tunnels.shed(5, 5), 0, "a tunnel is drained only once");
        assert_eq!(tunnels.shed(5, 11), 0, "the leaving tunnel counts");
        assert!(tunnels.drain_one(TargetId::test(2)) && is_leaving(&large));
        assert_eq!((tunnels.shed(100, 100), tunnels.count()), (0, 2), "both are draining");
        drop(large);
        assert!(!tunnels.drain_one(TargetId::test(2)));
    }
}
