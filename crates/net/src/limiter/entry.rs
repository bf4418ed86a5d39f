//! The limiter's record of one connection: its state, when that was set, and the task that serves it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};

use parking_lot::Mutex;
use tokio::task::AbortHandle;

/// A connection's state, which determines its read timeout and whether it can be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnState {
    /// Accepted, and waiting for its first request.
    New,
    /// Between requests. It can be evicted when the port is full.
    Idle,
    /// Partway through the next request's head.
    Head,
    /// Serving a request, or authenticated as an agent or a node.
    Busy,
    /// Past its last request, and discarding input until it closes. A full port evicts it first.
    Closing,
    /// Evicted or aborted, and about to close.
    Aborted,
}

/// A connection that holds a permit.
pub(super) struct Entry {
    pub(super) id: u64,
    /// The [`ConnState`] in the low three bits. The rest is when it was set, in milliseconds since the limiter started.
    state: AtomicU64,
    /// The handle that aborts the task serving the connection. It keeps the task's memory alive even after the task
    /// ends.
    task: Mutex<Option<AbortHandle>>,
    /// A value that is dropped together with the connection's permit.
    pub(super) guard: Mutex<Option<Box<dyn Send>>>,
}

impl Entry {
    /// Creates the record of a connection accepted at `now`, in milliseconds since the limiter started.
    pub(super) fn new(id: u64, now: u64) -> Entry {
        Entry {
            id,
            state: AtomicU64::new(pack(ConnState::New, now)),
            task: Mutex::new(None),
            guard: Mutex::new(None),
        }
    }

    /// Returns the state and the time it was set.
    pub(super) fn state(&self) -> (ConnState, u64) {
        let packed = self.state.load(Acquire);
        (unpack(packed), packed >> 3)
    }

    /// Sets the state, unless the connection has been aborted.
    pub(super) fn set(&self, state: ConnState, now: u64) {
        let old = self.state.load(Relaxed);
        if unpack(old) != ConnState::Aborted {
            // A concurrent abort wins, because it makes the exchange fail.
            let _ = self.state.compare_exchange(old, pack(state, now), Release, Relaxed);
        }
    }

    /// Whether a task is registered. Until then there is nothing to abort.
    pub(super) fn has_task(&self) -> bool {
        self.task.lock().is_some()
    }

    /// Marks the connection as aborted. Returns whether it already was.
    pub(super) fn mark_aborted(&self, now: u64) -> bool {
        unpack(self.state.swap(pack(ConnState::Aborted, now), AcqRel)) == ConnState::Aborted
    }

    /// Aborts the task, if one is registered.
    pub(super) fn abort(&self) {
        if let Some(task) = &*self.task.lock() {
            task.abort();
        }
    }

    /// Registers the first task, unless that task has already handed the connection to another one.
    pub(super) fn set_initial_task(&self, task: AbortHandle) {
        self.task.lock().get_or_insert_with(|| task.clone());
        self.abort_if_marked(&task);
    }

    /// Registers the task that takes over the connection.
    pub(super) fn set_task(&self, task: AbortHandle) {
        *self.task.lock() = Some(task.clone());
        self.abort_if_marked(&task);
    }

    /// Aborts `task` if the connection was aborted before the task was registered.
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
        4 => ConnState::Closing,
        _ => ConnState::Aborted,
    }
}
