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
    pub(super) served: AtomicU64,
    mark: AtomicU8,
    /// Its agent's probe says that the service does not work.
    down: AtomicBool,
    /// Allocated at the first failure: most upstreams never have one.
    pub(super) health: LazyLock<Box<Mutex<Health>>>,
}

/// An upstream's health as routing reads it, without a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Mark {
    /// Requests go there as to any other.
    In,
    /// None does while there is another.
    Ejected,
    /// One request may try it.
    HalfOpen,
}

impl Upstream {
    pub(super) fn new(target: Arc<Target>, route: RouteKey) -> Arc<Upstream> {
        let (load, served) = (Load::default(), AtomicU64::new(0));
        let (mark, down) = (AtomicU8::new(Mark::In as u8), AtomicBool::new(false));
        Arc::new(Upstream { target, route, load, served, mark, down, health: LazyLock::new(Box::default) })
    }

    /// The mark by requests and probe together.
    pub(super) fn mark(&self) -> Mark {
        if self.is_down() { Mark::Ejected } else { self.by_requests() }
    }

    pub(super) fn is_down(&self) -> bool {
        self.down.load(Relaxed)
    }

    /// Returns true if it was otherwise before.
    pub(super) fn set_down(&self, down: bool) -> bool {
        self.down.swap(down, Relaxed) != down
    }

    /// The mark by requests alone, whatever the probe says.
    pub(super) fn by_requests(&self) -> Mark {
        match self.mark.load(Relaxed) {
            0 => Mark::In,
            1 => Mark::Ejected,
            _ => Mark::HalfOpen,
        }
    }

    /// Why requests have set it aside, and until when. Allocates no `health` for one that is well.
    pub(super) fn out(&self) -> Option<Ejection> {
        if self.by_requests() == Mark::In { None } else { self.health.lock().out() }
    }

    pub(super) fn set_mark(&self, mark: Mark) {
        self.mark.store(mark as u8, Relaxed);
    }
}
