//! Accounting for requests in flight, and exclusions for retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use piko_cluster::Load;
use piko_policy::share::{Share, Tenant};
use piko_wire::NodeId;

use super::outlier::{Fault, Outcome};
use super::registry::Registry;
use super::target::{Target, TargetId};
use super::upstream::Upstream;
use crate::cluster::RemoteNode;
use piko_policy::ListenerGuard;

/// A request at a target. It is counted there until dropped, and its outcome feeds outlier detection.
pub(crate) struct InFlight {
    target: Arc<Target>,
    /// The endpoint's load at the target, which balancing compares.
    load: Load,
    /// The request is still counted in `load`: see [`InFlight::release`].
    counts_as_load: AtomicBool,
    /// The final node, if the link leads to an intermediate one.
    through: Option<Arc<RemoteNode>>,
    /// The state for outlier detection, if the target is a local agent. Other nodes track the health of their own
    /// agents.
    local: Option<Local>,
    /// The request's part of its tenant's share of a link.
    share: Option<Share>,
}

/// A path that a request must not take again: a target and, for a detour, the final node. An intermediate node that
/// failed to forward the request may still have upstreams of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Exclusion {
    /// The excluded target. `None` matches every target.
    target: Option<TargetId>,
    /// The final node, if a detour is excluded.
    through: Option<NodeId>,
}

impl Exclusion {
    /// Returns whether this excludes the target itself or, with `through`, the detour via the target to that node.
    pub(super) fn matches(&self, target: TargetId, through: Option<&NodeId>) -> bool {
        self.target.is_none_or(|id| id == target) && self.through.as_ref() == through
    }

    /// Returns the exclusion to keep when the remote node reports a failure behind it. A node that lost an agent may
    /// have others, so it is not excluded. A node that failed at the end of a detour is probably gone, so all detours
    /// to it are excluded.
    pub(crate) fn after_remote_failure(self) -> Option<Exclusion> {
        let through = self.through?;
        Some(Exclusion { target: None, through: Some(through) })
    }
}

/// What outlier detection needs to know about a request to a local agent.
struct Local {
    registry: Arc<Registry>,
    upstream: Arc<Upstream>,
    /// The probe timeout, if the request is a half-open probe.
    probe: Option<Duration>,
    /// The upstream's success counter when the request was sent.
    successes_at_send: u64,
    /// The request's outcome has been recorded.
    recorded: AtomicBool,
    /// A timeout has been recorded, which a late response takes back.
    is_overdue: AtomicBool,
}

impl InFlight {
    /// Counts a request on the link to another node. For a detour, `through` is the final node.
    pub(crate) fn remote(target: Arc<Target>, load: Load, through: Option<Arc<RemoteNode>>) -> InFlight {
        let mut in_flight = InFlight::enter(target, load, None);
        in_flight.through = through;
        in_flight
    }

    /// Counts an ordinary request to a local agent.
    pub(super) fn local(registry: &Arc<Registry>, upstream: Arc<Upstream>) -> InFlight {
        InFlight::enter_local(registry, upstream, None)
    }

    /// Counts a request that probes a half-open local agent, with this probe timeout.
    pub(super) fn local_probe(
        registry: &Arc<Registry>,
        upstream: Arc<Upstream>,
        timeout: Duration,
    ) -> InFlight {
        InFlight::enter_local(registry, upstream, Some(timeout))
    }

    fn enter_local(registry: &Arc<Registry>, upstream: Arc<Upstream>, probe: Option<Duration>) -> InFlight {
        let target = upstream.target.clone();
        let load = upstream.load.clone();
        let successes_at_send = upstream.successes.load(Relaxed);
        let local = Local {
            registry: registry.clone(),
            upstream,
            probe,
            successes_at_send,
            recorded: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
        };
        InFlight::enter(target, load, Some(local))
    }

    fn enter(target: Arc<Target>, load: Load, local: Option<Local>) -> InFlight {
        target.enter();
        load.fetch_add(1, Relaxed);
        InFlight { target, load, counts_as_load: AtomicBool::new(true), through: None, local, share: None }
    }

    /// Counts the request against a tenant's share, if it is on a link.
    pub(super) fn charged_to(mut self, tenant: Option<&Tenant>) -> InFlight {
        if let Some(tenant) = tenant
            && let Some(shares) = &self.target.shares
        {
            self.share = Some(shares.acquire(tenant));
        }
        self
    }

    /// Returns the tunnel or link that the request is on.
    pub(crate) fn target(&self) -> &Arc<Target> {
        &self.target
    }

    /// Returns the final node, if the link leads to an intermediate one.
    pub(crate) fn through(&self) -> Option<&str> {
        self.through.as_ref().map(|node| node.id.as_str())
    }

    /// Returns the listener's access rules, for a local upstream. Other nodes enforce those of their own agents.
    pub(crate) fn policy(&self) -> Option<&Arc<ListenerGuard>> {
        self.local.as_ref()?.upstream.policy.as_ref()
    }

    /// Returns whether this is a local upstream whose agent reports that it checks a password.
    pub(crate) fn checks_password(&self) -> bool {
        self.local.as_ref().is_some_and(|local| local.upstream.has_basic_auth())
    }

    /// Returns an exclusion for the path that this request takes.
    pub(crate) fn exclusion(&self) -> Exclusion {
        Exclusion {
            target: Some(self.target.id()),
            through: self.through.as_ref().map(|node| node.id.clone()),
        }
    }

    /// Returns how long a half-open probe waits for a response before it may be retried elsewhere, or `None` for any
    /// other request.
    pub(crate) fn probe(&self) -> Option<Duration> {
        self.local.as_ref()?.probe
    }

    /// Records the outcome for outlier detection. Only the first call counts, except after
    /// [`InFlight::record_overdue`]. A listener with destinations is exempt, since the failure of one says nothing
    /// about the others.
    pub(crate) fn record(&self, outcome: Outcome) {
        let Some(local) = &self.local else { return };
        if self.policy().is_some_and(|guard| guard.has_destinations()) {
            return;
        }

        let is_first_outcome = !local.recorded.swap(true, Relaxed);
        if is_first_outcome {
            match local.probe {
                Some(_) => local.registry.record_probe(&local.upstream, outcome),
                None => local.registry.record(&local.upstream, outcome, local.successes_at_send),
            }
            return;
        }

        let was_overdue = local.is_overdue.swap(false, Relaxed);
        if was_overdue && outcome == Outcome::Good {
            local.registry.record_late_success(&local.upstream);
        }
    }

    /// Records a timeout for a request that goes on waiting. If it gets a good response after all, the service was only
    /// slow, and an ejection for timeouts ends.
    pub(crate) fn record_overdue(&self) {
        let Some(local) = &self.local else { return };
        if local.recorded.load(Relaxed) {
            return;
        }
        self.record(Outcome::Bad(Fault::Timeout));
        local.is_overdue.store(true, Relaxed);
    }

    /// Stops counting the stream as load while it stays open. A WebSocket may be idle for days.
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
        let far: NodeId = "far".parse().unwrap();
        let other: NodeId = "other".parse().unwrap();
        let detour = Exclusion { target: Some(FIRST), through: Some(far.clone()) };
        assert!(detour.matches(FIRST, Some(&far)));
        assert!(!detour.matches(FIRST, None), "its own upstreams were not tried");
        assert!(!detour.matches(FIRST, Some(&other)) && !detour.matches(TargetId::test(2), Some(&far)));
        let direct = Exclusion { target: Some(FIRST), through: None };
        assert!(direct.matches(FIRST, None) && !direct.matches(FIRST, Some(&far)));
    }

    #[test]
    fn remote_failure_excludes_all_detours_to_the_node() {
        let far: NodeId = "far".parse().unwrap();
        let failed =
            Exclusion { target: Some(FIRST), through: Some(far.clone()) }.after_remote_failure().unwrap();
        assert!(failed.matches(FIRST, Some(&far)) && failed.matches(TargetId::test(2), Some(&far)));
        assert!(!failed.matches(TargetId::test(2), None), "the direct link may have recovered");
        let direct = Exclusion { target: Some(FIRST), through: None };
        assert_eq!(direct.after_remote_failure(), None, "it may have other agents");
    }
}
