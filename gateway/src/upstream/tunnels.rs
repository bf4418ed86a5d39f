//! Registry of open tunnels, for draining and the inventory. A drained agent connects to another node before it disconnects.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::agent::Agent;
use super::lanes::Bundles;
use super::restarts::Restarts;
use super::suspended::Suspended;
use crate::route::target::{Target, TargetId};

/// The node's open tunnels, by ID.
#[derive(Default)]
pub(crate) struct Tunnels {
    /// The grace period while the node is draining. Zero means no deadline.
    drain: watch::Sender<Option<Duration>>,
    open: Mutex<HashMap<TargetId, Tunnel>>,
    pub(super) bundles: Bundles,
    pub(super) suspended: Suspended,
    pub(super) restarts: Restarts,
    /// The tunnels and lanes that can be resumed, by secret.
    pub(super) tickets: Mutex<HashMap<[u8; 16], Weak<Agent>>>,
    /// Has a receiver for each draining tunnel that still takes requests.
    serving: watch::Sender<()>,
}

struct Tunnel {
    agent: Arc<Agent>,
    listeners: usize,
    /// When cancelled, the tunnel's task tells the agent to drain.
    leave: CancellationToken,
}

/// A tunnel's registration, removed on drop.
pub(super) struct Entry<'a> {
    tunnels: &'a Tunnels,
    id: TargetId,
    /// Cancelled when this tunnel should be drained.
    pub(super) leave: CancellationToken,
}

impl Tunnels {
    pub(super) fn enter(&self, id: TargetId, agent: &Arc<Agent>) -> Entry<'_> {
        let leave = CancellationToken::new();
        self.open.lock().insert(id, Tunnel { agent: agent.clone(), listeners: 0, leave: leave.clone() });
        Entry { tunnels: self, id, leave }
    }

    /// Drains all tunnels with the given grace period and rejects new ones.
    pub(crate) fn drain(&self, grace: Duration) {
        self.drain.send_replace(Some(grace));
    }

    /// Accepts tunnels again. Agents that were already told to drain still leave.
    pub(crate) fn admit(&self) {
        self.drain.send_replace(None);
    }

    /// Watches the grace period, which is `Some` while the node is draining.
    pub(super) fn draining(&self) -> watch::Receiver<Option<Duration>> {
        self.drain.subscribe()
    }

    /// Marks a draining tunnel as still taking requests, until the guard is dropped.
    pub(super) fn keep_serving(&self) -> watch::Receiver<()> {
        self.serving.subscribe()
    }

    /// Waits until no draining tunnel takes requests.
    pub(super) async fn stopped_serving(&self) {
        self.serving.closed().await;
    }

    /// The number of open tunnels, including draining ones.
    pub(crate) fn count(&self) -> usize {
        self.open.lock().len()
    }

    /// The entries in all tables.
    #[cfg(feature = "simulation")]
    pub(crate) fn entries(&self) -> usize {
        self.count() + self.tickets.lock().len()
    }

    /// The ID, the agent and the number of listeners of each open tunnel.
    pub(crate) fn agents(&self) -> Vec<(TargetId, Arc<Agent>, usize)> {
        self.open.lock().iter().map(|(id, tunnel)| (*id, tunnel.agent.clone(), tunnel.listeners)).collect()
    }

    /// The tunnels that the registry has no upstreams for, but that are suspended or still have streams.
    pub(crate) fn unrouted(&self) -> Vec<Arc<Target>> {
        self.open.lock().values().filter_map(|tunnel| self.if_unrouted(tunnel)).collect()
    }

    fn if_unrouted(&self, tunnel: &Tunnel) -> Option<Arc<Target>> {
        let target = self.bundles.target(tunnel.agent.bundle)?;
        (target.line().is_suspended() || tunnel.listeners == 0 && target.inflight() > 0).then_some(target)
    }

    /// The agent's tunnel, if it is suspended.
    pub(crate) fn if_suspended(&self, agent: &Agent) -> Option<Arc<Target>> {
        self.bundles.target(agent.bundle).filter(|target| target.line().is_suspended())
    }

    /// Drains one tunnel, or closes it if it is suspended. Returns `false` if it does not exist.
    pub(crate) fn drain_one(&self, id: TargetId) -> bool {
        let kick = |tunnel: &Tunnel| match self.if_suspended(&tunnel.agent) {
            Some(_) => self.bundles.abort(tunnel.agent.bundle),
            None => tunnel.leave.cancel(),
        };
        self.open.lock().get(&id).map(kick).is_some()
    }

    /// Drains tunnels with at most `upstreams` listeners in total. Returns the number of listeners drained.
    pub(super) fn shed(&self, upstreams: usize) -> usize {
        let tunnels = self.open.lock();
        // Shuffle, so that the same tunnels are not always picked.
        let mut ids: Vec<_> = tunnels.keys().copied().collect();
        ids.shuffle(&mut rand::rng());
        let mut going = 0;
        for id in ids {
            let fits = |tunnel: &&Tunnel| {
                !tunnel.leave.is_cancelled() && tunnel.listeners > 0 && going + tunnel.listeners <= upstreams
            };
            if let Some(tunnel) = tunnels.get(&id).filter(fits) {
                going += tunnel.listeners;
                tunnel.leave.cancel();
            }
        }
        going
    }
}

impl Entry<'_> {
    pub(super) fn set_listeners(&self, listeners: usize) {
        if let Some(tunnel) = self.tunnels.open.lock().get_mut(&self.id) {
            tunnel.listeners = listeners;
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.tunnels.open.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;
    use piko_auth::AdmittedRequest;

    use super::*;
    use crate::upstream::grant::Grant;

    #[test]
    fn shedding_skips_tunnels_with_too_many_listeners() {
        let tunnels = Tunnels::default();
        let grant = Grant::new(AdmittedRequest::anonymous(None), &HeaderMap::new(), &Default::default());
        let agent = Arc::new(Agent::new(([127, 0, 0, 1], 1).into(), grant));
        let [small, large] = [1, 2].map(|id| tunnels.enter(TargetId::test(id), &agent));
        small.set_listeners(2);
        large.set_listeners(10);
        assert_eq!(tunnels.shed(5), 2);
        assert!(small.leave.is_cancelled() && !large.leave.is_cancelled());
        assert_eq!(tunnels.shed(5), 0, "a tunnel is drained only once");
        assert!(tunnels.drain_one(TargetId::test(2)) && large.leave.is_cancelled());
        assert_eq!((tunnels.shed(100), tunnels.count()), (0, 2), "both are draining");
        drop(large);
        assert!(!tunnels.drain_one(TargetId::test(2)));
    }
}
