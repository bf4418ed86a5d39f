//! Node lifecycle, which drives readiness and draining.

use serde::Serialize;
use tokio::sync::watch;

/// A node's lifecycle phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    /// The node has not joined the cluster yet, or has no keys to verify tokens.
    Starting,
    /// The node is ready for clients and agents.
    Serving,
    /// An operator has drained the node. Agents and clients are directed to other nodes, but requests that still arrive
    /// are served.
    Drained,
    /// The node is shutting down. This phase is final.
    Leaving,
}

impl Phase {
    /// Whether load balancers should send traffic here.
    pub(crate) fn is_ready(self) -> bool {
        self == Phase::Serving
    }

    /// Whether clients should reconnect to another node.
    pub(crate) fn is_draining(self) -> bool {
        matches!(self, Phase::Drained | Phase::Leaving)
    }
}

/// The current phase. Components watch it, and only the methods below change it.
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

    /// Marks the node ready, once it has joined the cluster and can verify tokens.
    pub(crate) fn joined(&self) {
        self.transition(Phase::Starting, Phase::Serving, || {});
    }

    /// Moves from `Serving` to `Drained`, and runs `with` atomically with that move. In any other phase it does
    /// neither. Returns the resulting phase.
    pub(crate) fn drain(&self, with: impl FnOnce()) -> Phase {
        self.transition(Phase::Serving, Phase::Drained, with)
    }

    /// Moves from `Drained` back to `Serving`, and runs `with` atomically with that move. In any other phase it does
    /// neither. Returns the resulting phase.
    pub(crate) fn resume(&self, with: impl FnOnce()) -> Phase {
        self.transition(Phase::Drained, Phase::Serving, with)
    }

    pub(crate) fn leave(&self) {
        self.0.send_replace(Phase::Leaving);
    }

    fn transition(&self, from: Phase, to: Phase, with: impl FnOnce()) -> Phase {
        let mut after = to;
        self.0.send_if_modified(|phase| {
            if *phase != from {
                after = *phase;
                return false;
            }
            *phase = to;
            // The callback runs under the lock, so a concurrent shutdown is ordered after it.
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
    fn only_serving_nodes_drain_and_leaving_is_final() {
        let lifecycle = Lifecycle::new();
        let mut done = 0;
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
