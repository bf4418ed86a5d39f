//! Worker threads: one per core, each with its own single-threaded runtime.
//!
//! A connection stays on the thread where it started. A work-stealing runtime can move a connection's state (tens of
//! KiB with Pingora) to another core's cache on every wakeup, which costs a seventh of a node's CPU time on two cores.

use std::cell::Cell;
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use crate::runtime::watchdog::{Heartbeat, STALL_THRESHOLD};

thread_local! {
    static INDEX: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The index of the current worker, or `None` on any other thread.
pub(crate) fn current() -> Option<usize> {
    INDEX.get()
}

/// Makes the current thread act as another worker.
#[cfg(feature = "simulation")]
pub fn set_current(index: usize) {
    INDEX.set(Some(index));
}

/// The worker threads. Dropping this aborts their tasks.
pub struct Workers {
    handles: Vec<Handle>,
    /// Dropping a sender stops its worker's runtime.
    _running: Vec<oneshot::Sender<()>>,
    heartbeats: Vec<Arc<Heartbeat>>,
    next: AtomicUsize,
}

impl Workers {
    /// Starts `count` workers. One per core is best.
    ///
    /// # Errors
    /// Returns an error if a thread or its runtime cannot be created.
    pub fn start(count: NonZero<usize>) -> std::io::Result<Arc<Workers>> {
        let mut handles = Vec::new();
        let mut running = Vec::new();
        for index in 0..count.get() {
            let (handle, sender) = start_one(index)?;
            handles.push(handle);
            running.push(sender);
        }

        let mut heartbeats = Vec::new();
        for (index, handle) in handles.iter().enumerate() {
            let heartbeat = Heartbeat::new(format!("worker {index}"));
            // The task needs no owner, because it ends with its runtime.
            handle.spawn(heartbeat.clone().beat());
            heartbeats.push(heartbeat);
        }
        Ok(Arc::new(Workers { handles, _running: running, heartbeats, next: AtomicUsize::new(0) }))
    }

    /// Creates workers that all run on the current runtime.
    #[cfg(feature = "simulation")]
    pub(crate) fn simulated(count: usize) -> Arc<Workers> {
        let (handles, heartbeats) = (0..count).map(|_| (Handle::current(), Heartbeat::new("worker"))).unzip();
        Arc::new(Workers { handles, _running: Vec::new(), heartbeats, next: AtomicUsize::new(0) })
    }

    /// All workers, in index order.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Handle> {
        self.handles.iter()
    }

    /// The number of workers, which is also the maximum number of lanes per agent.
    pub(crate) fn count(&self) -> usize {
        self.handles.len()
    }

    /// The heartbeat of each worker.
    pub fn heartbeats(&self) -> &[Arc<Heartbeat>] {
        &self.heartbeats
    }

    /// Former name of [`Workers::heartbeats`].
    #[deprecated = "renamed to `heartbeats`"]
    pub fn hearts(&self) -> &[Arc<Heartbeat>] {
        self.heartbeats()
    }

    /// Returns the next worker in round-robin order. Stalled workers are skipped unless all are stalled.
    pub(crate) fn next(&self) -> &Handle {
        let advance = || self.next.fetch_add(1, Relaxed) % self.handles.len();
        for _ in 0..self.handles.len() {
            let index = advance();
            if !self.heartbeats[index].late(STALL_THRESHOLD) {
                return &self.handles[index];
            }
        }
        &self.handles[advance()]
    }
}

/// Starts one worker. The thread is never joined, because a stalled worker would block the caller.
fn start_one(index: usize) -> std::io::Result<(Handle, oneshot::Sender<()>)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (running, ended) = oneshot::channel();
    thread::Builder::new().name("worker".into()).spawn(move || {
        INDEX.set(Some(index));
        // The receiver resolves with an error when `Workers` is dropped, which is the signal to stop.
        let _ = runtime.block_on(ended);
    })?;
    Ok((handle, running))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::mpsc;

    use piko_test_support::{DEADLINE, eventually};

    use super::*;
    use crate::runtime::watchdog::Watchdog;

    #[tokio::test]
    async fn stalled_worker_is_reported_skipped_and_not_joined() {
        let workers = Workers::start(NonZero::new(2).unwrap()).unwrap();
        let watchdog = Watchdog::new(workers.heartbeats().to_vec());
        let watching = tokio::spawn(watchdog.clone().watch());
        assert_eq!(watchdog.stuck(), [""; 0]);
        let release = block(workers.next()).await;
        eventually("the stall is reported", || async { (watchdog.stuck() == ["worker 0"]).then_some(()) })
            .await;
        for _ in 0..4 {
            assert_eq!(workers.next().id(), workers.handles[1].id());
        }
        drop(release);
        eventually("the worker recovers", || async { watchdog.stuck().is_empty().then_some(()) }).await;
        watching.abort();
        let release = block(workers.next()).await;
        drop(workers);
        assert!(release.send(()).is_ok(), "dropping the workers waited for a blocked thread");
    }

    /// Blocks a worker's thread until the sender is used or dropped.
    async fn block(worker: &Handle) -> mpsc::Sender<()> {
        let (release, released) = mpsc::channel::<()>();
        let (start, started) = oneshot::channel::<()>();
        worker.spawn(async move {
            start.send(()).unwrap();
            let _ = released.recv_timeout(DEADLINE);
        });
        started.await.unwrap();
        release
    }
}
