//! One connection, as its port's gate sees it: what it is doing, since when, and the task by which it is cut.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// What a connection is doing, as far as its deadlines and its place are concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnState {
    /// Accepted; its first request is awaited.
    New,
    /// Between two requests. It may be cut when the port is full, after those that never had one.
    Idle,
    /// The next request has begun: the rest of its head is awaited.
    Head,
    /// A request is being served, or the other end has proven that it is an agent or a node.
    Busy,
    /// It was cut, and is about to be gone.
    Aborted,
}

/// A connection that has a place.
pub(super) struct Entry {
    pub(super) id: u64,
    /// The [`ConnState`] in the lowest three bits; above, since when: milliseconds after the gate's start.
    state: AtomicU64,
    /// What serves it, by which it is cut. A handle keeps the memory of its task, ended or not.
    task: Mutex<Option<AbortHandle>>,
}

impl Entry {
    /// A connection accepted at `now`, in milliseconds after the gate's start.
    pub(super) fn new(id: u64, now: u64) -> Entry {
        Entry { id, state: AtomicU64::new(pack(ConnState::New, now)), task: Mutex::new(None) }
    }

    /// What it does, and since when.
    pub(super) fn state(&self) -> (ConnState, u64) {
        let packed = self.state.load(Acquire);
        (unpack(packed), packed >> 3)
    }

    /// Says what it does from now on. One that was cut stays cut.
    pub(super) fn set(&self, state: ConnState, now: u64) {
        let old = self.state.load(Relaxed);
        if unpack(old) != ConnState::Aborted {
            // A cut between these two lines stays: it fails the exchange.
            let _ = self.state.compare_exchange(old, pack(state, now), Release, Relaxed);
        }
    }

    /// Is its task known? Without one there is nothing to abort yet.
    pub(super) fn has_task(&self) -> bool {
        self.task.lock().is_some()
    }

    /// Says that it is cut. Returns whether it was so before.
    pub(super) fn mark_aborted(&self, now: u64) -> bool {
        unpack(self.state.swap(pack(ConnState::Aborted, now), AcqRel)) == ConnState::Aborted
    }

    /// Ends its task, if that is known.
    pub(super) fn abort(&self) {
        if let Some(task) = &*self.task.lock() {
            task.abort();
        }
    }

    /// The task that it begins with. It may run already, and have handed the connection on.
    pub(super) fn set_initial_task(&self, task: AbortHandle) {
        self.task.lock().get_or_insert_with(|| task.clone());
        self.abort_if_marked(&task);
    }

    /// Another task that serves it from now on.
    pub(super) fn set_task(&self, task: AbortHandle) {
        *self.task.lock() = Some(task.clone());
        self.abort_if_marked(&task);
    }

    /// A connection that was cut before its task was known has a task that nothing has aborted.
    fn abort_if_marked(&self, task: &AbortHandle) {
        if self.state().0 == ConnState::Aborted {
            task.abort();
        }
    }
}

fn pack(state: ConnState, now: u64) -> u64 {
    now << 3 | state as u64
}

fn unpack(packed: u64) -> ConnState {
    match packed & 7 {
        0 => ConnState::New,
        1 => ConnState::Idle,
        2 => ConnState::Head,
        3 => ConnState::Busy,
        _ => ConnState::Aborted,
    }
}
