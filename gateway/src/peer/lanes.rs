//! Additional lanes for a busy link, one per worker, so that relaying a request wakes no other thread. The remote node
//! treats each lane as an ordinary link.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::limits::{BUSY, MAX_LANES};
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::debug;

use super::connect::{Connection, Connector};
use crate::cluster::RemoteNode;
use crate::route::lane;
use crate::route::target::Target;
use crate::runtime::workers::{self, Workers};

/// How often a link's load is checked, and failed lanes are redialed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The additional lanes of all links. A lane may outlive its link.
pub(super) struct Lanes {
    connector: Arc<Connector>,
    workers: Arc<Workers>,
    open: TaskTracker,
    /// Closes all lanes immediately.
    abort: CancellationToken,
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

    /// Gives each worker its own lane once the link is busy. `parent_closed` is canceled when the link ends.
    pub(super) async fn keep(
        self: &Arc<Self>,
        node: &Arc<RemoteNode>,
        target: &Arc<Target>,
        parent_closed: &CancellationToken,
    ) -> Infallible {
        loop {
            sleep(CHECK_INTERVAL).await;
            if target.inflight() <= BUSY {
                continue;
            }
            for (worker, runtime) in self.workers.all().enumerate().take(MAX_LANES) {
                if !target.has_lane(worker) {
                    let opening = self.clone().open(node.clone(), target.clone(), parent_closed.clone());
                    // `open` logs its own failures.
                    let _ = AbortOnDropHandle::new(runtime.spawn(opening)).await;
                }
            }
        }
    }

    /// Dials a lane for the current worker, which then serves it.
    async fn open(
        self: Arc<Self>,
        node: Arc<RemoteNode>,
        target: Arc<Target>,
        parent_closed: CancellationToken,
    ) {
        let connection = match self.connector.connect(&node, target.byte_counters()).await {
            Ok(connection) => connection,
            Err(error) => return debug!(node.id = %node.id, %error, "failed to open a lane to a peer"),
        };
        let Connection { opener, driver, control } = connection;
        let Some(lane) = workers::current().and_then(|worker| target.add_lane(worker, opener)) else {
            return;
        };
        let abort = self.abort.clone();
        let serving = async move { lane::serve(lane, driver, control, &parent_closed, &abort).await };
        self.open.spawn_on(serving, &Handle::current());
    }
}
