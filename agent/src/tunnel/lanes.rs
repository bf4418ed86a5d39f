//! Extra lanes for a busy tunnel, opened as load grows, up to one per node thread.
//!
//! A tunnel is served by one thread of its node, so clients on the other threads must wait for that one. An agent under
//! light load opens no lanes.

use std::sync::Arc;
use std::time::Duration;

use piko_tunnel::{SessionError, Settings};
use piko_units::Backoff;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::accept::Streams;
use super::services::Services;
use super::session::Tunnel;
use crate::dial::Bundle;
use crate::dial::cluster::Cluster;
use crate::threads::{ThreadSlot, Threads};

/// Attempts per lane. An attempt may reach a thread that already has a lane, or another node behind the load balancer.
const MAX_ATTEMPTS: usize = 4;
/// Backoff range after all attempts have failed.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The state needed to open and serve one tunnel's lanes.
pub(crate) struct Lanes {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) settings: Settings,
    pub(crate) services: Services,
    pub(crate) streams: Streams,
    pub(crate) threads: Arc<Threads>,
    /// Canceled when the tunnel closes.
    pub(crate) drain: CancellationToken,
}

impl Lanes {
    /// Opens lanes on demand and serves them until their tunnel closes.
    pub(crate) async fn run(self, bundle: Bundle) -> SessionError {
        let mut open = JoinSet::new();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while !self.drain.is_cancelled() {
            tokio::select! {
                // The tunnel itself counts as a lane.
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
                Some(ended) = open.join_next() => debug!(?ended, "lane closed"),
                () = self.drain.cancelled() => {}
            }
        }
        // Wait for the lanes to drain. The agent's grace period bounds this.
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
                Err(error) => debug!(%error, "failed to open a lane"),
            }
        }
        None
    }

    fn serve(&self, lane: Tunnel) -> impl Future<Output = SessionError> + Send + use<> {
        // Nodes send drain requests on the tunnel, never on a lane.
        lane.serve(self.services.clone(), None, self.drain.clone())
    }
}
