//! The recent failures, from which the time of the next dial follows.

use std::time::Duration;

use piko_units::Backoff;
use tokio::time::Instant;

/// The delays between attempts to reach a node.
pub(crate) const RECONNECT_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(15));
/// The number of consecutive attempts that reach no new node before the agent settles for the tunnels that it has.
pub(crate) const MAX_ATTEMPTS: u32 = 5;
/// For this long after a node's announced stop, its successor is expected at any moment. The period outlasts the
/// frequent attempts to resume a session after a crash (`dial/retries.rs`), which would otherwise find the node sooner.
pub(super) const RESTART_PERIOD: Duration = Duration::from_secs(15);
/// How long the only node's tunnel has to be resumed before a replacement is dialed too.
pub(crate) const RESUME_HEAD_START: Duration = Duration::from_secs(1);

/// The attempts since the tunnels last changed.
#[derive(Debug)]
pub(super) struct Search {
    pub(super) cause: Cause,
    pub(super) started_at: Instant,
    /// The number of dials that have failed or reached a known node.
    pub(super) failures: u32,
    pub(super) last_failure: Option<(Failure, Instant)>,
    /// A random fraction of the next delay, so that agents which lost the same node do not dial in lockstep.
    pub(super) jitter: f64,
}

/// Why a search has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    TunnelChanged,
    NodeJoined,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Failure {
    /// The dial failed, or reached a known node.
    NoNewNode,
    /// The dial has waited in vain for a permit of `connect.max_connections`.
    NoPermit,
}

/// The backoff after tunnels that broke while they were new. The cause, such as an expiring token or a load balancer that
/// closes every connection, is likely to hit the next one too.
#[derive(Debug)]
pub(super) struct Flapping {
    backoff: Backoff,
    pub(super) until: Option<Instant>,
}

impl Search {
    pub(super) fn new(cause: Cause, now: Instant) -> Search {
        Search { cause, started_at: now, failures: 0, last_failure: None, jitter: rand::random() }
    }

    pub(super) fn record(&mut self, failure: Failure, now: Instant) {
        if failure == Failure::NoNewNode {
            self.failures += 1;
        }
        self.last_failure = Some((failure, now));
        self.jitter = rand::random();
    }

    /// Whether the last dial got no permit.
    pub(super) fn lacks_permit(&self) -> bool {
        matches!(self.last_failure, Some((Failure::NoPermit, _)))
    }

    /// Whether a whole round of attempts has found no new node.
    pub(super) fn has_failed(&self) -> bool {
        self.failures >= MAX_ATTEMPTS
    }
}

impl Flapping {
    pub(super) fn new() -> Flapping {
        Flapping { backoff: RECONNECT_BACKOFF, until: None }
    }

    /// Records that a tunnel broke, which counts as a flap if it happened before `stable_at`.
    pub(super) fn record(&mut self, stable_at: Instant, now: Instant) {
        if now < stable_at {
            self.until = Some(now + self.backoff.pause());
        } else {
            *self = Flapping::new();
        }
    }
}
