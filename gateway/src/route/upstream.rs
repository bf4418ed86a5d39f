//! One upstream of one endpoint: a tunnel that listens on it, how its service does there, and how much it works.
//!
//! Health and load are the endpoint's, not the tunnel's: one bad listener does not take an agent's other
//! endpoints off, and their traffic is no reason to starve this one.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use piko_cluster::Load;
use piko_wire::RouteKey;

use super::outlier::{Ejection, Health};
use super::target::Target;

/// A tunnel, as one endpoint's upstream.
pub(crate) struct Upstream {
    pub(super) target: Arc<Target>,
    pub(super) route: RouteKey,
    pub(super) load: Load,
    /// Good answers so far: a streak of failures is one in which this did not move.
    pub(super) successes: AtomicU64,
    status: AtomicU8,
    /// Its agent's probe says that the service does not work.
    down: AtomicBool,
    /// Allocated at the first failure: most upstreams never have one.
    pub(super) health: LazyLock<Box<Mutex<Health>>>,
}

/// An upstream's health as routing reads it, without a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum UpstreamStatus {
    /// Requests go there as to any other.
    Healthy,
    /// None does while there is another.
    Ejected,
    /// One request may try it.
    HalfOpen,
}

impl Upstream {
    pub(super) fn new(target: Arc<Target>, route: RouteKey) -> Arc<Upstream> {
        let (load, successes) = (Load::default(), AtomicU64::new(0));
        let (status, down) = (AtomicU8::new(UpstreamStatus::Healthy as u8), AtomicBool::new(false));
        Arc::new(Upstream { target, route, load, successes, status, down, health: LazyLock::new(Box::default) })
    }

    /// The mark by requests and probe together.
    pub(super) fn status(&self) -> UpstreamStatus {
        if self.is_down() { UpstreamStatus::Ejected } else { self.passive_status() }
    }

    pub(super) fn is_down(&self) -> bool {
        self.down.load(Relaxed)
    }

    /// Returns true if it was otherwise before.
    pub(super) fn set_down(&self, down: bool) -> bool {
        self.down.swap(down, Relaxed) != down
    }

    /// The mark by requests alone, whatever the probe says.
    pub(super) fn passive_status(&self) -> UpstreamStatus {
        match self.status.load(Relaxed) {
            0 => UpstreamStatus::Healthy,
            1 => UpstreamStatus::Ejected,
            _ => UpstreamStatus::HalfOpen,
        }
    }

    /// Why requests have set it aside, and until when. Allocates no `health` for one that is well.
    pub(super) fn ejection(&self) -> Option<Ejection> {
        if self.passive_status() == UpstreamStatus::Healthy { None } else { self.health.lock().ejection() }
    }

    pub(super) fn set_passive_status(&self, status: UpstreamStatus) {
        self.status.store(status as u8, Relaxed);
    }
}
