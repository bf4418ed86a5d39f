//! The assignment of inbound links to workers: each goes to the worker with the fewest links from the same address.
//!
//! A busy node dials one lane per worker. If two lanes land on the same worker here, it does all their work while
//! another is idle. Round robin does not prevent that, since other connections arrive between the lanes.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use piko_net::Placement;

use crate::runtime::watchdog::STALL_THRESHOLD;
use crate::runtime::workers::Workers;

/// The connections of the peer port, by worker.
pub(super) struct WorkerBalancer {
    workers: Arc<Workers>,
    /// The addresses of each worker's connections. The port limits how many there are.
    links: Mutex<Vec<Vec<IpAddr>>>,
}

impl WorkerBalancer {
    pub(super) fn new(workers: Arc<Workers>) -> Arc<WorkerBalancer> {
        let links = Mutex::new(vec![Vec::new(); workers.count()]);
        Arc::new(WorkerBalancer { workers, links })
    }

    /// Assigns a connection to a worker. Stalled workers are skipped unless all are stalled.
    pub(super) fn assign(self: &Arc<Self>, from: IpAddr) -> Placement {
        let mut links = self.links.lock();
        let load = |worker: usize| {
            let from_same_address = links[worker].iter().filter(|other| **other == from).count();
            let is_stalled = self.workers.heartbeats()[worker].late(STALL_THRESHOLD);
            (is_stalled, from_same_address, links[worker].len())
        };
        let least_loaded = self.workers.all().enumerate().min_by_key(|(worker, _)| load(*worker));
        let (worker, runtime) = least_loaded.expect("there is at least one worker");
        links[worker].push(from);
        Placement::new(runtime.clone(), ConnectionGuard { balancer: self.clone(), worker, from })
    }
}

/// A guard that counts a connection toward its worker until it is dropped.
struct ConnectionGuard {
    balancer: Arc<WorkerBalancer>,
    worker: usize,
    from: IpAddr,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let links = &mut self.balancer.links.lock()[self.worker];
        if let Some(at) = links.iter().position(|from| *from == self.from) {
            links.swap_remove(at);
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::net::Ipv4Addr;
    use std::num::NonZero;

    use super::*;

    const A: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const B: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

    fn two_workers() -> Arc<WorkerBalancer> {
        WorkerBalancer::new(Workers::start(NonZero::new(2).unwrap()).unwrap())
    }

    /// Connections from other nodes in between must not put two lanes of a link on one worker.
    #[test]
    fn lanes_of_one_node_get_different_workers() {
        let balancer = two_workers();
        let _placements = [A, B, A, B].map(|from| balancer.assign(from));
        assert_eq!(*balancer.links.lock(), [[A, B], [B, A]]);
    }

    #[test]
    fn redialed_lane_returns_to_the_vacated_worker() {
        let balancer = two_workers();
        let [_first, second, _third] = [A, A, B].map(|from| balancer.assign(from));
        drop(second);
        assert_eq!(*balancer.links.lock(), [vec![A, B], vec![]]);
        let _again = balancer.assign(A);
        assert_eq!(*balancer.links.lock(), [vec![A, B], vec![A]]);
    }
}
