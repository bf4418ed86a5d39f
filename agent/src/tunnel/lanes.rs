//! Extra lanes of a tunnel: up to one per node thread as load grows, and the bulk lanes that the node requests.
//!
//! A tunnel is served by one thread of its node, so clients on the other threads must wait for that one. An agent under
//! light load opens no lanes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use piko_tunnel::limits::MAX_BULK_LANES;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::Role;
use piko_tunnel::{SessionError, Settings};
use piko_units::Backoff;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;

use super::accept::Streams;
use super::resume::Verdict;
use super::services::Services;
use super::session::Tunnel;
use crate::dial::cluster::Cluster;
use crate::dial::search::Parking;
use crate::dial::{Bundle, LaneKind};
use crate::threads::{ThreadSlot, Threads};

/// The maximum number of attempts per lane. An attempt may reach a thread that already has a lane, or another node
/// behind the load balancer.
const MAX_ATTEMPTS: usize = 4;
/// The maximum number of attempts for a bulk lane, for which streams are waiting.
const MAX_BULK_ATTEMPTS: usize = 12;
/// How many of the first attempts may park connections. Concurrent lanes compete for the permits to park.
const SEARCHES: usize = 3;
/// The range of the backoff after all attempts have failed.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The state needed to open and serve one tunnel's lanes.
pub(crate) struct Lanes {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) settings: Settings,
    pub(crate) services: Services,
    pub(crate) streams: Streams,
    pub(crate) threads: Arc<Threads>,
    pub(crate) tunnel: Arc<Line>,
}

impl Lanes {
    /// Opens lanes on demand and serves them until their tunnel closes.
    pub(crate) async fn run(self, bundle: Bundle, bulk_lanes: watch::Receiver<usize>) -> SessionError {
        tokio::join!(self.for_workers(&bundle), self.for_transfers(&bundle, bulk_lanes));
        SessionError::Closed
    }

    /// Opens a lane whenever the agent is busy, up to one for each of the node's threads.
    async fn for_workers(&self, bundle: &Bundle) {
        let mut open = JoinSet::new();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while self.tunnel.role() < Role::Finishing {
            tokio::select! {
                // The tunnel itself counts as a lane.
                () = self.streams.busy.notified(), if open.len() + 1 < bundle.lanes && self.tunnel.role() < Role::Retired => {
                    let dial = self.dial(bundle, LaneKind::Worker, MAX_ATTEMPTS);
                    let Some(dialed) = self.while_serving(dial).await else { continue };
                    if let Some((lane, slot)) = dialed {
                        slot.spawn(&mut open, self.serve(lane));
                        backoff.reset();
                    } else {
                        self.while_serving(sleep(backoff.pause())).await;
                    }
                }
                Some(ended) = open.join_next() => debug!(?ended, "lane closed"),
                () = self.tunnel.until_role(Role::Finishing) => {}
            }
        }
        // Wait for the lanes to drain. The agent's grace period bounds this.
        while open.join_next().await.is_some() {}
    }

    /// Keeps as many bulk lanes as the node wants. The node repeats its request for as long as lanes are missing.
    async fn for_transfers(&self, bundle: &Bundle, mut wanted: watch::Receiver<usize>) {
        let mut lanes = FuturesUnordered::new();
        while self.tunnel.role() < Role::Finishing {
            tokio::select! {
                Ok(()) = wanted.changed() => {
                    let wanted = MAX_BULK_LANES.min(*wanted.borrow());
                    while lanes.len() < wanted {
                        lanes.push(self.run_bulk_lane(bundle));
                    }
                }
                Some(()) = lanes.next() => {}
                () = self.tunnel.until_role(Role::Finishing) => {}
            }
        }
        // Wait for the lanes to drain.
        while lanes.next().await.is_some() {}
    }

    /// Opens one bulk lane, and serves it until it ends.
    async fn run_bulk_lane(&self, bundle: &Bundle) {
        let dial = self.dial(bundle, LaneKind::Bulk, MAX_BULK_ATTEMPTS);
        if let Some((lane, slot)) = self.while_serving(dial).await.flatten() {
            let mut task = JoinSet::new();
            slot.spawn(&mut task, self.serve(lane));
            task.join_next().await;
        } else {
            // This future counts as a lane while it sleeps, which limits the attempts.
            self.while_serving(sleep(MAX_BACKOFF)).await;
        }
    }

    /// Opens a lane. Returns `None` if all attempts fail, or if a connection limit is in the way.
    async fn dial(&self, bundle: &Bundle, kind: LaneKind, attempts: usize) -> Option<(Tunnel, ThreadSlot)> {
        // A transfer's task stays on its thread, which is usually the first.
        let slot = if kind == LaneKind::Bulk { self.threads.first() } else { self.threads.next() };
        for attempt in 0..attempts {
            self.tunnel.until_resumed().await;
            let permit = self.cluster.connections.for_lane()?;
            let settings = self.settings.clone();
            let streams = self.streams.clone();
            let parking = if attempt < SEARCHES { Parking::Allowed } else { Parking::Off };
            let lane = Tunnel::lane(
                self.cluster.clone(),
                settings,
                streams,
                (bundle.clone(), self.tunnel.clone()),
                kind,
                permit,
                parking,
            );
            match slot.run(lane).await {
                Ok(Some(lane)) => return Some((lane, slot)),
                Ok(None) => debug!("a lane has reached another node or worker"),
                Err(error) if Verdict::of(&error) == Verdict::Limited => {
                    debug!(%error, "no connection for a lane");
                    break;
                }
                Err(error) => debug!(%error, "failed to open a lane"),
            }
        }
        None
    }

    fn serve(&self, lane: Tunnel) -> impl Future<Output = SessionError> + Send + use<> {
        lane.serve_lane(self.services.clone(), self.tunnel.clone())
    }

    /// Runs `work`. Returns `None` if the tunnel starts to finish first.
    async fn while_serving<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.tunnel.until_role(Role::Finishing) => None,
        }
    }
}
