//! One connection, as its port's gate sees it: what it is doing, since when, and the task by which it is cut.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// What a connection is doing, as far as its deadlines and its place are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Accepted; its first request is awaited.
    New,
    /// Between two requests. It may be cut when the port is full, after those that never had one.
    Idle,
    /// The next request has begun: the rest of its head is awaited.
    Head,
    /// A request is being served, or the other end has proven that it is an agent or a node.
    Busy,
    /// It was cut, and is about to be gone.
    Cut,
}

/// A connection that has a place.
pub(super) struct Member {
    pub(super) id: u64,
    /// The [`Standing`] in the lowest three bits; above, since when: milliseconds after the gate's start.
    standing: AtomicU64,
    /// What serves it, by which it is cut. A handle keeps the memory of its task, ended or not.
    task: Mutex<Option<AbortHandle>>,
}

impl Member {
    /// A connection accepted at `now`, in milliseconds after the gate's start.
    pub(super) fn new(id: u64, now: u64) -> Member {
        Member { id, standing: AtomicU64::new(pack(Standing::New, now)), task: Mutex::new(None) }
    }

    /// What it does, and since when.
    pub(super) fn standing(&self) -> (Standing, u64) {
        let packed = self.standing.load(Acquire);
        (unpack(packed), packed >> 3)
    }

    /// Says what it does from now on. One that was cut stays cut.
    pub(super) fn set(&self, standing: Standing, now: u64) {
        let old = self.standing.load(Relaxed);
        if unpack(old) != Standing::Cut {
            // A cut between these two lines stays: it fails the exchange.
            let _ = self.standing.compare_exchange(old, pack(standing, now), Release, Relaxed);
        }
    }

    /// Is its task known? Without one there is nothing to abort yet.
    pub(super) fn has_task(&self) -> bool {
        self.task.lock().is_some()
    }

    /// Says that it is cut. Returns whether it was so before.
    pub(super) fn mark_cut(&self, now: u64) -> bool {
        unpack(self.standing.swap(pack(Standing::Cut, now), AcqRel)) == Standing::Cut
    }

    /// Ends its task, if that is known.
    pub(super) fn abort(&self) {
        if let Some(task) = &*self.task.lock() {
            task.abort();
        }
    }

    /// The task that it begins with. It may run already, and have handed the connection on.
    pub(super) fn served_by(&self, task: AbortHandle) {
        self.task.lock().get_or_insert_with(|| task.clone());
        self.abort_if_cut(&task);
    }

    /// Another task that serves it from now on.
    pub(super) fn handed_to(&self, task: AbortHandle) {
        *self.task.lock() = Some(task.clone());
        self.abort_if_cut(&task);
    }

    /// A connection that was cut before its task was known has a task that nothing has aborted.
    fn abort_if_cut(&self, task: &AbortHandle) {
        if self.standing().0 == Standing::Cut {
            task.abort();
        }
    }
}

fn pack(standing: Standing, now: u64) -> u64 {
    now << 3 | standing as u64
}

fn unpack(packed: u64) -> Standing {
    match packed & 7 {
        0 => Standing::New,
        1 => Standing::Idle,
        2 => Standing::Head,
        3 => Standing::Busy,
        _ => Standing::Cut,
    }
}
