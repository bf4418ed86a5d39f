//! Connection balancing across workers.
//!
//! All workers wait on the same socket, and the first to wake accepts a whole burst. Load balancer connections last for
//! hours, so without rebalancing one core would limit throughput.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use piko_net::Placement;
use tokio::runtime::Handle;

use crate::runtime::watchdog::{Heartbeat, STALL_THRESHOLD};
use crate::runtime::workers::Workers;

/// The number of connections that a worker may have above the least loaded one. A handover wakes another thread, which
/// is not worth it for a smaller imbalance.
const SLACK: usize = 2;

/// The number of connections that each worker serves.
pub(crate) struct WorkerLoads {
    workers: Vec<WorkerLoad>,
}

struct WorkerLoad {
    runtime: Handle,
    heartbeat: Arc<Heartbeat>,
    count: AtomicUsize,
}

impl WorkerLoads {
    pub(crate) fn new(workers: &Workers) -> Arc<WorkerLoads> {
        let load = |(runtime, heartbeat): (&Handle, &Arc<Heartbeat>)| WorkerLoad {
            runtime: runtime.clone(),
            heartbeat: heartbeat.clone(),
            count: AtomicUsize::new(0),
        };
        Arc::new(WorkerLoads { workers: workers.all().zip(workers.heartbeats()).map(load).collect() })
    }

    /// Picks the worker for a connection that worker `acceptor` accepted.
    pub(crate) fn assign(self: &Arc<Self>, acceptor: usize) -> Placement {
        // A stalled worker gets no new connections.
        let count = |load: &WorkerLoad| {
            if load.heartbeat.late(STALL_THRESHOLD) { usize::MAX } else { load.count.load(Relaxed) }
        };
        let worker = choose(self.workers.iter().map(count), acceptor);
        let WorkerLoad { runtime, count, .. } = &self.workers[worker];
        count.fetch_add(1, Relaxed);
        Placement::new(runtime.clone(), LoadGuard { loads: self.clone(), worker })
    }
}

/// A guard that counts a connection toward its worker's load until it is dropped.
struct LoadGuard {
    loads: Arc<WorkerLoads>,
    worker: usize,
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.loads.workers[self.worker].count.fetch_sub(1, Relaxed);
    }
}

/// Returns `acceptor`, or the least loaded worker if that one has over [`SLACK`] fewer connections.
fn choose(counts: impl Iterator<Item = usize>, acceptor: usize) -> usize {
    let mut own = 0;
    let mut least_loaded = (usize::MAX, acceptor);
    for (worker, count) in counts.enumerate() {
        if worker == acceptor {
            own = count;
        }
        least_loaded = least_loaded.min((count, worker));
    }
    let (least_count, least_worker) = least_loaded;
    if own <= least_count.saturating_add(SLACK) { acceptor } else { least_worker }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::num::NonZero;

    use super::*;

    #[test]
    fn acceptor_keeps_connection_unless_overloaded() {
        for (counts, acceptor, chosen) in [
            (&[0, 0][..], 1, 1),
            (&[2, 0], 0, 0),
            (&[3, 0], 0, 1),
            (&[3, 0], 1, 1),
            (&[9, 4, 4], 0, 1),
            (&[7], 0, 0),
            (&[usize::MAX, usize::MAX], 1, 1),
            (&[9, usize::MAX], 0, 0),
        ] {
            assert_eq!(
                choose(counts.iter().copied(), acceptor),
                chosen,
                "{counts:?}, accepted by {acceptor}"
            );
        }
    }

    #[test]
    fn burst_is_spread_across_workers_and_released() {
        let workers = Workers::start(NonZero::new(2).unwrap()).unwrap();
        let loads = WorkerLoads::new(&workers);
        let counts = |loads: &WorkerLoads| {
            loads.workers.iter().map(|load| load.count.load(Relaxed)).collect::<Vec<_>>()
        };
        let placements: Vec<_> = (0..64).map(|_| loads.assign(0)).collect();
        assert_eq!(counts(&loads), [33, 31]);
        drop(placements);
        assert_eq!(counts(&loads), [0, 0]);
    }
}
