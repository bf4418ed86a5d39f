//! More lanes for a link that is busy, one for each worker: a request for another node then wakes no other thread of
//! this one. To the other node, a lane is a link like the first.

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
use crate::workers::{self, Workers};

/// How often a link is looked at. A worker that could not be given a lane is tried again as often.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The further lanes of all links, which may outlive those.
pub(super) struct Lanes {
    connector: Arc<Connector>,
    workers: Arc<Workers>,
    open: TaskTracker,
    /// Ends them at once.
    abort: CancellationToken,
}

impl Lanes {
    pub(super) fn new(connector: Arc<Connector>, workers: Arc<Workers>) -> Lanes {
        Lanes { connector, workers, open: TaskTracker::new(), abort: CancellationToken::new() }
    }

    /// Cuts those that are left.
    pub(super) async fn close(&self) {
        self.abort.cancel();
        self.open.close();
        self.open.wait().await;
    }

    /// Gives each worker a lane of its own once the link is busy. `over` is cancelled when the link ends.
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
                    // One that fails has said so.
                    let _ = AbortOnDropHandle::new(runtime.spawn(opening)).await;
                }
            }
        }
    }

    /// Dials a lane for the worker that runs this, which serves it from then on.
    async fn open(self: Arc<Self>, node: Arc<RemoteNode>, target: Arc<Target>, parent_closed: CancellationToken) {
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
