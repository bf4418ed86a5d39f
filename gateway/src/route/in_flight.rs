//! One request on its way: counted at its target until it is dropped, and judged there by its answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use piko_cluster::Load;
use piko_wire::NodeId;

use super::outlier::Outcome;
use super::registry::Registry;
use super::target::{Target, TargetId};
use super::upstream::Upstream;
use crate::cluster::RemoteNode;

/// One request at a target: counted until it is dropped, and judged by its answer.
pub(crate) struct InFlight {
    target: Arc<Target>,
    load: Load,
    counts_as_load: AtomicBool,
    /// The node that the one at the link's far end is to pass it on to.
    through: Option<Arc<RemoteNode>>,
    /// For an agent of this node. Other nodes judge their own.
    local: Option<Local>,
}

/// A way that a request took and that came to nothing: an upstream, and for a detour the node beyond it. The node
/// that could not pass the request on may still have upstreams itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exclusion {
    /// `None`: each of them.
    target: Option<TargetId>,
    through: Option<NodeId>,
}

impl Exclusion {
    /// Is this the way to the target, or through it to the node?
    pub(super) fn matches(&self, target: TargetId, through: Option<&NodeId>) -> bool {
        self.target.is_none_or(|id| id == target) && self.through.as_ref() == through
    }

    /// What not to try again when the far end says that what is behind it broke. A node that has lost an agent may have
    /// others. A node that broke at the end of a detour is gone, most likely: other detours would fail, too.
    pub(crate) fn after_remote_failure(self) -> Option<Exclusion> {
        let through = self.through?;
        Some(Exclusion { target: None, through: Some(through) })
    }
}

struct Local {
    registry: Arc<Registry>,
    upstream: Arc<Upstream>,
    /// The request tries an upstream that was set aside, for so long.
    probe: Option<Duration>,
    /// Good answers of the upstream when it was sent.
    successes_at_send: u64,
    recorded: AtomicBool,
}

impl InFlight {
    /// A request to another node, or through its link to the node `through`.
    pub(super) fn remote(target: Arc<Target>, load: Load, through: Option<Arc<RemoteNode>>) -> InFlight {
        let mut in_flight = InFlight::enter(target, load, None);
        in_flight.through = through;
        in_flight
    }

    /// A request to an agent of this node. With `trial`, it finds out for so long whether the service works again.
    pub(super) fn local(
        registry: &Arc<Registry>,
        upstream: Arc<Upstream>,
        probe: Option<Duration>,
    ) -> InFlight {
        let (target, load) = (upstream.target.clone(), upstream.load.clone());
        let (registry, recorded) = (registry.clone(), AtomicBool::new(false));
        let successes_at_send = upstream.successes.load(Relaxed);
        InFlight::enter(target, load, Some(Local { registry, upstream, probe, successes_at_send, recorded }))
    }

    fn enter(target: Arc<Target>, load: Load, local: Option<Local>) -> InFlight {
        target.enter();
        load.fetch_add(1, Relaxed);
        InFlight { target, load, counts_as_load: AtomicBool::new(true), through: None, local }
    }

    /// The tunnel or link that the request is on.
    pub(crate) fn target(&self) -> &Arc<Target> {
        &self.target
    }

    /// The node that the one at the link's far end is to pass it on to.
    pub(crate) fn through(&self) -> Option<&str> {
        self.through.as_ref().map(|node| node.id.as_str())
    }

    /// The way that the request takes.
    pub(crate) fn exclusion(&self) -> Exclusion {
        Exclusion {
            target: Some(self.target.id()),
            through: self.through.as_ref().map(|node| node.id.clone()),
        }
    }

    /// The request tries an upstream that was set aside. It has so long to be answered, and may then go elsewhere.
    pub(crate) fn probe(&self) -> Option<Duration> {
        self.local.as_ref()?.probe
    }

    /// Judges the service by what it did with the request. Only the first call counts.
    pub(crate) fn record(&self, outcome: Outcome) {
        if let Some(local) = &self.local
            && !local.recorded.swap(true, Relaxed)
        {
            local.registry.record(&local.upstream, outcome, local.successes_at_send, local.probe.is_some());
        }
    }

    /// The stream stays open, but is no work any more: a WebSocket may be idle for days.
    pub(crate) fn release(&self) {
        if self.counts_as_load.swap(false, Relaxed) {
            self.load.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.release();
        self.target.leave();
        if let Some(Local { registry, upstream, probe: Some(_), recorded, .. }) = &self.local
            && !recorded.load(Relaxed)
        {
            registry.probe_ended(upstream);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    const FIRST: TargetId = TargetId::test(1);

    #[test]
    fn failed_detour_does_not_exclude_the_intermediate_node() {
        let (far, other): (NodeId, NodeId) = ("far".parse().unwrap(), "other".parse().unwrap());
        let detour = Exclusion { target: Some(FIRST), through: Some(far.clone()) };
        assert!(detour.matches(FIRST, Some(&far)));
        assert!(!detour.matches(FIRST, None), "its own upstreams were not asked");
        assert!(!detour.matches(FIRST, Some(&other)) && !detour.matches(TargetId::test(2), Some(&far)));
        let direct = Exclusion { target: Some(FIRST), through: None };
        assert!(direct.matches(FIRST, None) && !direct.matches(FIRST, Some(&far)));
    }

    #[test]
    fn remote_failure_excludes_all_detours_to_the_node() {
        let far: NodeId = "far".parse().unwrap();
        let failed = Exclusion { target: Some(FIRST), through: Some(far.clone()) }.after_remote_failure().unwrap();
        assert!(failed.matches(FIRST, Some(&far)) && failed.matches(TargetId::test(2), Some(&far)));
        assert!(!failed.matches(TargetId::test(2), None), "the way straight there may work again");
        let direct = Exclusion { target: Some(FIRST), through: None };
        assert_eq!(direct.after_remote_failure(), None, "it may have other agents");
    }
}
