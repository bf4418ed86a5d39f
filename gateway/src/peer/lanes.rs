//! The additional lanes of links. A busy link gets one per worker, so that relaying a request wakes no other thread,
//! and a congested link gets bulk lanes. The remote node treats each lane as an ordinary link.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use piko_tunnel::limits::{BUSY, MAX_LANES};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::debug;

use super::connect::{Connection, Connector};
use crate::cluster::RemoteNode;
use crate::route::lane;
use crate::route::target::Target;
use crate::runtime::workers::Workers;

/// How often a link's load is checked, and failed lanes are redialed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The additional lanes of all links. A lane may outlive its link.
pub(super) struct Lanes {
    connector: Arc<Connector>,
    workers: Arc<Workers>,
    open: TaskTracker,
    /// Canceling this token closes all lanes immediately.
    abort: CancellationToken,
}

/// What a new lane is for.
#[derive(Clone, Copy)]
enum Purpose {
    /// The lane carries the requests of the worker with this index.
    Worker(usize),
    /// The lane carries large transfers.
    Bulk,
}

impl Lanes {
    pub(super) fn new(connector: Arc<Connector>, workers: Arc<Workers>) -> Lanes {
        Lanes { connector, workers, open: TaskTracker::new(), abort: CancellationToken::new() }
    }

    /// Aborts the remaining lanes and waits for them to end.
    pub(super) async fn close(&self) {
        self.abort.cancel();
        self.open.close();
        self.open.wait().await;
    }

    /// Runs the rest of a connection's life, until [`Lanes::close`] at the latest.
    pub(super) fn finish(&self, connection: impl Future<Output = ()> + Send + 'static) {
        self.open.spawn(self.abort.clone().run_until_cancelled_owned(connection));
    }

    /// Gives each worker its own lane once the link is busy, and dials the bulk lanes that it wants.
    pub(super) async fn keep(self: &Arc<Self>, node: &Arc<RemoteNode>, target: &Arc<Target>) -> Infallible {
        loop {
            if let Ok(wanted) = timeout(CHECK_INTERVAL, target.bulk.wanted()).await {
                let missing = target.bulk.count()..wanted;
                join_all(missing.map(|_| self.clone().open(node.clone(), target.clone(), Purpose::Bulk)))
                    .await;
            }

            if target.inflight() <= BUSY {
                continue;
            }
            for (worker, runtime) in self.workers.all().enumerate().take(MAX_LANES) {
                if !target.has_lane(worker) {
                    let opening = self.clone().open(node.clone(), target.clone(), Purpose::Worker(worker));
                    // `open` logs its own failures.
                    let _ = AbortOnDropHandle::new(runtime.spawn(opening)).await;
                }
            }
        }
    }

    /// Dials a lane, which the current thread then serves.
    async fn open(self: Arc<Self>, node: Arc<RemoteNode>, target: Arc<Target>, purpose: Purpose) {
        let connection = match self.connector.connect(&node, target.byte_counters()).await {
            Ok(connection) => connection,
            Err(error) => return debug!(node.id = %node.id, %error, "failed to open a lane to a peer"),
        };
        let Connection { opener, driver, control } = connection;
        let lane = match purpose {
            Purpose::Worker(worker) => target.add_lane(worker, opener),
            Purpose::Bulk => target.add_bulk_lane(opener),
        };
        let Some(lane) = lane else { return };

        let abort = self.abort.clone();
        let serving = async move { lane::serve(lane, driver, control, &abort).await };
        self.open.spawn_on(serving, &Handle::current());
    }
}
