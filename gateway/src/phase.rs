//! What a node is there for by now: it starts, serves, is drained, or leaves. Balancers and clients are told by it.

use serde::Serialize;
use tokio::sync::watch;

/// A part of a node's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// It has not joined yet, or has no keys to check tokens by.
    Starting,
    /// Balancers may send clients and agents here.
    Serving,
    /// An operator wants it empty: agents and clients are sent to other nodes, and what comes all the same is served.
    Drained,
    /// It shuts down. There is no way back.
    Leaving,
}

impl Phase {
    /// May balancers send anybody here?
    pub(crate) fn is_ready(self) -> bool {
        self == Phase::Serving
    }

    /// Are clients to come back by way of another node?
    pub(crate) fn is_draining(self) -> bool {
        matches!(self, Phase::Drained | Phase::Leaving)
    }
}

/// The life of one node. Its parts watch it; only the steps below change it.
pub(crate) struct Lifecycle(watch::Sender<Phase>);

impl Lifecycle {
    pub(crate) fn new() -> Lifecycle {
        Lifecycle(watch::Sender::new(Phase::Starting))
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Phase> {
        self.0.subscribe()
    }

    pub(crate) fn now(&self) -> Phase {
        *self.0.borrow()
    }

    /// The node has joined the cluster, and can tell who may pass.
    pub(crate) fn joined(&self) {
        self.turn(Phase::Starting, Phase::Serving, || {});
    }

    /// Drains a node that serves, and does `with` in the same moment. Returns the phase it is in then.
    pub(crate) fn drain(&self, with: impl FnOnce()) -> Phase {
        self.turn(Phase::Serving, Phase::Drained, with)
    }

    /// Takes that back.
    pub(crate) fn resume(&self, with: impl FnOnce()) -> Phase {
        self.turn(Phase::Drained, Phase::Serving, with)
    }

    pub(crate) fn leave(&self) {
        self.0.send_replace(Phase::Leaving);
    }

    fn turn(&self, from: Phase, to: Phase, with: impl FnOnce()) -> Phase {
        let mut after = to;
        self.0.send_if_modified(|phase| {
            if *phase != from {
                after = *phase;
                return false;
            }
            *phase = to;
            // Under the lock: a shutdown that begins meanwhile comes after it.
            with();
            true
        });
        after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_serves_is_drained_and_none_that_leaves_comes_back() {
        let (lifecycle, mut done) = (Lifecycle::new(), 0);
        assert_eq!(lifecycle.drain(|| done += 1), Phase::Starting);
        assert_eq!(lifecycle.resume(|| done += 1), Phase::Starting, "it has not joined yet");
        lifecycle.joined();
        assert_eq!(
            (lifecycle.drain(|| done += 1), lifecycle.drain(|| done += 1)),
            (Phase::Drained, Phase::Drained)
        );
        lifecycle.joined();
        assert_eq!(*lifecycle.watch().borrow(), Phase::Drained);
        assert_eq!((lifecycle.resume(|| done += 1), done), (Phase::Serving, 2));
        lifecycle.leave();
        lifecycle.joined();
        assert_eq!(
            (lifecycle.drain(|| done += 1), lifecycle.resume(|| done += 1), done),
            (Phase::Leaving, Phase::Leaving, 2)
        );
    }
}
