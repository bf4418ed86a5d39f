//! The tunnels that can be sent away: their agents connect to another node first, and leave this one then.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::lanes::Bundles;
use crate::route::target::TargetId;

/// The tunnels of a node, by number.
#[derive(Default)]
pub(crate) struct Tunnels {
    /// All agents are to go, those that come included, and how long they have. Zero: as long as it takes.
    drain: watch::Sender<Option<Duration>>,
    open: Mutex<HashMap<TargetId, Tunnel>>,
    pub(super) bundles: Bundles,
}

struct Tunnel {
    listeners: usize,
    /// Its task tells the agent to drain.
    leave: CancellationToken,
}

/// One tunnel's place among them, gone when dropped.
pub(super) struct Entry<'a> {
    tunnels: &'a Tunnels,
    id: TargetId,
    /// Cancelled when the agent is to be sent away.
    pub(super) leave: CancellationToken,
}

impl Tunnels {
    pub(super) fn enter(&self, id: TargetId) -> Entry<'_> {
        let leave = CancellationToken::new();
        self.open.lock().insert(id, Tunnel { listeners: 0, leave: leave.clone() });
        Entry { tunnels: self, id, leave }
    }

    /// Tells all agents to go, and how long they have, and lets no more in.
    pub(crate) fn drain(&self, grace: Duration) {
        self.drain.send_replace(Some(grace));
    }

    /// Lets agents in again. Those that were told go all the same.
    pub(crate) fn admit(&self) {
        self.drain.send_replace(None);
    }

    /// How long all agents have to go, if they are to.
    pub(super) fn draining(&self) -> watch::Receiver<Option<Duration>> {
        self.drain.subscribe()
    }

    /// How many there are, those that finish what they have included.
    pub(crate) fn count(&self) -> usize {
        self.open.lock().len()
    }

    /// Tells one agent to go. Returns false if there is no such tunnel.
    pub(crate) fn drain_one(&self, id: TargetId) -> bool {
        self.open.lock().get(&id).inspect(|tunnel| tunnel.leave.cancel()).is_some()
    }

    /// Sends tunnels away that have at most `upstreams` listeners together. Returns how many listeners go.
    pub(super) fn shed(&self, upstreams: usize) -> usize {
        let tunnels = self.open.lock();
        // Any will do, but not always the same ones.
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
    use super::*;

    #[test]
    fn tunnels_with_more_listeners_than_should_go_stay() {
        let tunnels = Tunnels::default();
        let (small, large) = (tunnels.enter(TargetId::test(1)), tunnels.enter(TargetId::test(2)));
        small.set_listeners(2);
        large.set_listeners(10);
        assert_eq!(tunnels.shed(5), 2);
        assert!(small.leave.is_cancelled() && !large.leave.is_cancelled());
        assert_eq!(tunnels.shed(5), 0, "nobody is told twice");
        assert!(tunnels.drain_one(TargetId::test(2)) && large.leave.is_cancelled());
        assert_eq!((tunnels.shed(100), tunnels.count()), (0, 2), "both are on their way");
        drop(large);
        assert!(!tunnels.drain_one(TargetId::test(2)));
    }
}
