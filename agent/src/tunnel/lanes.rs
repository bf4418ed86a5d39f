//! More lanes for a tunnel that is busy: one for each of the node's threads, opened as load grows.
//!
//! A tunnel lives on one thread of its node, and the clients of the node's other threads wait for that one.
//! A quiet agent has its one tunnel and no more.

use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::backoff::Backoff;
use piko_tunnel::{SessionError, Settings};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::accept::Streams;
use super::session::Tunnel;
use crate::dial::Bundle;
use crate::dial::cluster::Cluster;
use crate::service::Services;
use crate::threads::{ThreadSlot, Threads};

/// Tries for one lane. Each may reach a thread that has one, or another node behind the balancer.
const MAX_ATTEMPTS: usize = 4;
/// How long to do without after that: at first, and at most where it fails again and again.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// What the lanes of one tunnel need.
pub(crate) struct Lanes {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) settings: Settings,
    pub(crate) services: Services,
    pub(crate) streams: Streams,
    pub(crate) threads: Arc<Threads>,
    /// The tunnel they belong to is left.
    pub(crate) drain: CancellationToken,
}

impl Lanes {
    /// Opens lanes as they are needed, and serves them until the tunnel they belong to is left.
    pub(crate) async fn run(self, bundle: Bundle) -> SessionError {
        let mut open = JoinSet::new();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while !self.drain.is_cancelled() {
            tokio::select! {
                // The tunnel itself is one of them.
                () = self.streams.busy.notified(), if open.len() + 1 < bundle.lanes => {
                    match self.drain.run_until_cancelled(self.dial(&bundle)).await {
                        Some(Some((lane, slot))) => {
                            slot.spawn(&mut open, self.serve(lane));
                            backoff.reset();
                        }
                        Some(None) => {
                            self.drain.run_until_cancelled(sleep(backoff.pause())).await;
                        }
                        None => {}
                    }
                }
                Some(ended) = open.join_next() => debug!(?ended, "a lane ended"),
                () = self.drain.cancelled() => {}
            }
        }
        // They finish what they have. The agent's grace limits how long that takes.
        while open.join_next().await.is_some() {}
        SessionError::Closed
    }

    async fn dial(&self, bundle: &Bundle) -> Option<(Tunnel, ThreadSlot)> {
        let slot = self.threads.next();
        for _ in 0..MAX_ATTEMPTS {
            let (settings, streams) = (self.settings.clone(), self.streams.clone());
            let lane = Tunnel::lane(self.cluster.clone(), settings, streams, bundle.clone());
            match slot.run(lane).await {
                Ok(lane) => return Some((lane, slot)),
                Err(error) => debug!(%error, "no lane"),
            }
        }
        None
    }

    fn serve(&self, lane: Tunnel) -> impl Future<Output = SessionError> + Send + use<> {
        // A node asks the tunnel to leave, never a lane.
        lane.serve(self.services.clone(), None, self.drain.clone())
    }
}
