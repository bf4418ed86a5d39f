//! The agent's worker threads. Each has its own runtime and its own connections to services.
//!
//! ```text
//!  node's worker 0 ── tunnel ─► thread 0 ── its idle list ─► service
//!  node's worker 1 ── lane ───► thread 1 ── its idle list ─► service
//! ```
//! A request stays on its tunnel's thread from start to finish, so it wakes no other thread and contends for no lock.
//! All tunnels run on the first thread, and lanes are spread across threads. A lightly loaded agent therefore uses one
//! thread and one set of connections, and a busy one uses all threads.

use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;

use piko_service::per_thread;
use piko_tunnel::SessionError;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio_util::task::AbortOnDropHandle;

use crate::error::AgentError;

/// The worker threads of one agent. Dropping them aborts their tasks.
pub(crate) struct Threads(Vec<Thread>);

struct Thread {
    handle: Handle,
    /// The number of tunnels and lanes on this thread.
    tunnels: AtomicUsize,
    /// Dropping this shuts down the thread's runtime.
    _running: Option<oneshot::Sender<()>>,
}

impl Threads {
    /// Starts `count` threads. With `None`, everything runs on the calling runtime.
    pub(crate) fn start(count: Option<NonZero<usize>>) -> std::io::Result<Arc<Threads>> {
        let threads = match count {
            None => vec![Thread { handle: Handle::current(), tunnels: AtomicUsize::new(0), _running: None }],
            Some(count) => (0..count.get()).map(start_one).collect::<Result<_, _>>()?,
        };
        Ok(Arc::new(Threads(threads)))
    }

    /// Returns the runtime of each thread.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Handle> {
        self.0.iter().map(|thread| &thread.handle)
    }

    /// Returns a slot on the first thread, for a tunnel.
    pub(crate) fn first(self: &Arc<Self>) -> ThreadSlot {
        self.slot(0)
    }

    /// Returns a slot on the least loaded thread, for a lane.
    pub(crate) fn next(self: &Arc<Self>) -> ThreadSlot {
        let counts = self.0.iter().map(|one| one.tunnels.load(Relaxed));
        // Concurrent calls may pick the same thread; the balance need not be exact.
        let fewest = counts.enumerate().min_by_key(|(_, count)| *count);
        self.slot(fewest.map_or(0, |(index, _)| index))
    }

    fn slot(self: &Arc<Self>, index: usize) -> ThreadSlot {
        self.0[index].tunnels.fetch_add(1, Relaxed);
        ThreadSlot { threads: self.clone(), index }
    }
}

/// Starts a thread with its runtime. It is never joined, because a DNS lookup could delay its exit.
fn start_one(index: usize) -> std::io::Result<Thread> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (running, ended) = oneshot::channel::<()>();
    thread::Builder::new().name("lane".into()).spawn(move || {
        per_thread::set_index(index);
        // `ended` fails when its sender is dropped, which is the shutdown signal.
        let _ = runtime.block_on(ended);
        runtime.shutdown_background();
    })?;
    Ok(Thread { handle, tunnels: AtomicUsize::new(0), _running: Some(running) })
}

/// A guard that counts a tunnel or lane against a thread.
pub(crate) struct ThreadSlot {
    threads: Arc<Threads>,
    index: usize,
}

impl ThreadSlot {
    /// Returns the thread's runtime.
    pub(crate) fn handle(&self) -> &Handle {
        &self.threads.0[self.index].handle
    }

    /// Spawns a task on the thread. The task holds the slot until it ends.
    pub(crate) fn spawn<T: Send + 'static>(
        self,
        set: &mut JoinSet<T>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> AbortHandle {
        let handle = self.handle().clone();
        let work = async move {
            let done = work.await;
            drop(self);
            done
        };
        set.spawn_on(work, &handle)
    }

    /// Runs `work` on the thread, so that the sockets it opens belong to that runtime. Dropping the future aborts it.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, AgentError>> + Send + 'static,
    ) -> Result<T, AgentError> {
        let running = AbortOnDropHandle::new(self.handle().spawn(work));
        running.await.unwrap_or_else(|_| Err(SessionError::Closed.into()))
    }
}

impl Drop for ThreadSlot {
    fn drop(&mut self) {
        self.threads.0[self.index].tunnels.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn threads(count: usize) -> Arc<Threads> {
        Threads::start(NonZero::new(count)).unwrap()
    }

    #[test]
    fn tunnels_share_the_first_thread_and_lanes_are_spread_out() {
        let threads = threads(3);
        let of = |slot: &ThreadSlot| slot.index;
        let one = threads.first();
        let two = threads.first();
        assert_eq!((of(&one), of(&two)), (0, 0));
        let lanes: Vec<_> = (0..4).map(|_| threads.next()).collect();
        assert_eq!(lanes.iter().map(of).collect::<Vec<_>>(), [1, 2, 1, 2]);
        drop((one, two));
        assert_eq!(of(&threads.next()), 0, "a dropped slot is free again");
    }

    #[tokio::test]
    async fn work_runs_on_its_thread_until_the_last_slot_is_dropped() {
        let threads = threads(2);
        let first = threads.first();
        let next = threads.next();
        let index = async |slot: &ThreadSlot| slot.run(async { Ok(per_thread::index()) }).await.unwrap();
        assert_eq!((index(&first).await, index(&next).await), (0, 1));
        let (held, dropped) = oneshot::channel::<()>();
        next.handle().spawn(async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        drop((threads, first, next));
        assert!(dropped.await.is_err(), "the task was aborted");
    }

    #[tokio::test]
    async fn without_threads_the_calling_runtime_is_used() {
        let threads = Threads::start(None).unwrap();
        let here = Handle::current().id();
        assert_eq!([threads.first(), threads.next()].map(|slot| slot.handle().id()), [here; 2]);
    }
}
