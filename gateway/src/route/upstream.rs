//! An upstream: a tunnel that listens on one endpoint, with its health and load.
//!
//! Health and load are tracked per endpoint rather than per tunnel. One failing listener does not eject the agent's
//! other endpoints, and their traffic does not starve this one.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use piko_cluster::Load;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_wire::RouteId;

use super::outlier::{Ejection, Health};
use super::target::Target;
use crate::names::{ClaimSet, Resource};
use piko_policy::ListenerGuard;

/// The priority of an upstream that is about to leave.
pub(crate) const LAST_RESORT: u8 = u8::MAX;

/// What an agent's listener declares besides its route.
#[derive(Debug, Clone, Default)]
pub(crate) struct ListenerOptions {
    /// The priority: 0 is preferred, and higher numbers are standbys.
    pub(crate) priority: u8,
    /// The listener's own access rules.
    pub(crate) policy: Option<Arc<ListenerGuard>>,
    /// The hosts and the port that the listener has claimed, if any.
    pub(crate) claims: Option<Arc<ClaimSet>>,
    /// The round-trip time to a Go agent. Its tunnel session runs in memory, so that session's own time says nothing.
    pub(crate) yamux: Option<RoundTrip>,
    /// Whether this is the TCP route of a Go agent's listener that is also registered for HTTP, and is counted there.
    pub(crate) is_duplicate: bool,
}

/// A tunnel in its role as an upstream of one endpoint.
pub(crate) struct Upstream {
    pub(super) target: Arc<Target>,
    pub(super) route: RouteId,
    pub(super) priority: u8,
    pub(super) policy: Option<Arc<ListenerGuard>>,
    pub(super) claims: Option<Arc<ClaimSet>>,
    pub(super) yamux: Option<RoundTrip>,
    pub(super) is_duplicate: bool,
    pub(super) load: Load,
    /// The number of successful responses so far. Failures are consecutive if it did not change between them.
    pub(super) successes: AtomicU64,
    /// The [`UpstreamStatus`] from outlier detection.
    status: AtomicU8,
    /// The agent's health check reports the service as down.
    down: AtomicBool,
    /// The agent reports that it checks a password.
    basic_auth: AtomicBool,
    /// The state of outlier detection. It is allocated at the first failure, since most upstreams never have one.
    pub(super) health: LazyLock<Box<Mutex<Health>>>,
}

/// An upstream's health, which routing reads without a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum UpstreamStatus {
    /// The upstream receives its share of requests.
    Healthy,
    /// The upstream receives requests only if there is no alternative.
    Ejected,
    /// One request may probe the upstream.
    HalfOpen,
}

impl Upstream {
    pub(super) fn new(target: Arc<Target>, route: RouteId, options: ListenerOptions) -> Arc<Upstream> {
        Arc::new(Upstream {
            target,
            route,
            priority: options.priority,
            policy: options.policy,
            claims: options.claims,
            yamux: options.yamux,
            is_duplicate: options.is_duplicate,
            load: Load::default(),
            successes: AtomicU64::new(0),
            status: AtomicU8::new(UpstreamStatus::Healthy as u8),
            down: AtomicBool::new(false),
            basic_auth: AtomicBool::new(false),
            health: LazyLock::new(Box::default),
        })
    }

    /// Returns the combined status from outlier detection and the agent's health check.
    pub(super) fn status(&self) -> UpstreamStatus {
        if self.is_down() { UpstreamStatus::Ejected } else { self.passive_status() }
    }

    /// Returns whether the upstream may get the requests for a claimed host or port of its endpoint.
    pub(super) fn serves(&self, resource: &Resource) -> bool {
        self.claims.as_ref().is_none_or(|claims| claims.serves(resource))
    }

    pub(super) fn has_basic_auth(&self) -> bool {
        self.basic_auth.load(Relaxed)
    }

    pub(super) fn set_basic_auth(&self, is_checked: bool) {
        self.basic_auth.store(is_checked, Relaxed);
    }

    pub(super) fn is_down(&self) -> bool {
        self.down.load(Relaxed)
    }

    /// Records the result of the agent's health check, and returns whether it differs from the last one.
    pub(super) fn set_down(&self, down: bool) -> bool {
        self.down.swap(down, Relaxed) != down
    }

    /// Returns the status from outlier detection alone.
    pub(super) fn passive_status(&self) -> UpstreamStatus {
        match self.status.load(Relaxed) {
            0 => UpstreamStatus::Healthy,
            1 => UpstreamStatus::Ejected,
            _ => UpstreamStatus::HalfOpen,
        }
    }

    /// Returns the current ejection by outlier detection, without allocating `health` for a healthy upstream.
    pub(super) fn ejection(&self) -> Option<Ejection> {
        if self.passive_status() == UpstreamStatus::Healthy { None } else { self.health.lock().ejection() }
    }

    pub(super) fn set_passive_status(&self, status: UpstreamStatus) {
        self.status.store(status as u8, Relaxed);
    }
}
