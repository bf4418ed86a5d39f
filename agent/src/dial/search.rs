//! The search for a certain node behind a load balancer.
//!
//! With round robin, trying again is enough. With `leastconn`, every attempt reaches the emptiest node, until the agent
//! parks enough connections there.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode};
use piko_tunnel::handshake::{DRAINING, PARK};
use piko_tunnel::limits::PARK_TIMEOUT;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::resume::handshake::Greeting;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::connections::MAX_PARKED;
use super::{NodeConnection, Purpose};
use crate::error::{AgentError, DialError};

/// No connection is parked for this long after a search has parked many in vain.
const PAUSE: Duration = Duration::from_secs(30);
/// The maximum number of retries of a search that has reached the right node, but a worker that already has a lane. The
/// number is limited because all workers may have one.
const MAX_LANE_TAKEN_RETRIES: usize = 3;
/// The maximum number of retries of a check that has reached a drained node.
const MAX_DRAINING_RETRIES: usize = 4;

/// Whether a search may hold connections to the wrong node open while it dials again.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Parking {
    /// The search dials only once.
    #[default]
    Off,
    Allowed,
}

impl Cluster {
    /// Dials a node that is not drained, for a check of `piko doctor`.
    pub(crate) async fn dial_serving(&self) -> Result<NodeConnection, AgentError> {
        let purpose = Purpose::Tunnel { known: Vec::new() };
        for _ in 0..MAX_DRAINING_RETRIES {
            match self.dial(&purpose).await {
                Err(error) if error.code() == DRAINING => {}
                dialed => return dialed,
            }
        }
        self.dial(&purpose).await
    }

    /// Dials until a node accepts `purpose`, and returns `None` if none does. It stops early when one of the `tunnels`
    /// goes down, whose replacement is more urgent.
    pub(crate) async fn search(
        &self,
        purpose: &Purpose,
        parking: Parking,
        tunnels: &[Arc<Line>],
    ) -> Result<Option<(NodeConnection, Option<Greeting>)>, AgentError> {
        let mut parked = Vec::new();
        let deadline = Instant::now() + PARK_TIMEOUT;
        let failed_at = match purpose {
            Purpose::Lane(..) => &self.lane_search_failed_at,
            _ => &self.tunnel_search_failed_at,
        };
        let parks = parking == Parking::Allowed && failed_at.lock().is_none_or(|at| at.elapsed() >= PAUSE);
        let mut taken = 0;

        for _ in 0..=MAX_PARKED {
            let permits = if parks { self.connections.for_parking() } else { None };
            let mut headers = HeaderMap::new();
            if permits.is_some() {
                headers.insert(PARK, HeaderValue::from(1));
            }
            match self.dial_resumable(purpose, headers, || ()).await {
                Ok((connection, Some(Greeting::Parked))) if permits.is_some() => {
                    parked.push((connection, permits))
                }
                Err(error)
                    if error.code() == "lane_taken"
                        && !parked.is_empty()
                        && taken < MAX_LANE_TAKEN_RETRIES =>
                {
                    taken += 1
                }
                Err(AgentError::Dial(DialError::Refused {
                    status: StatusCode::CONFLICT,
                    by_node: true,
                    ..
                })) => break,
                // The parked connections may have filled a limit.
                Err(_) if !parked.is_empty() => break,
                dialed => return dialed.map(Some),
            }
            if Instant::now() >= deadline || tunnels.iter().any(|line| !line.link().is_up()) {
                break;
            }
        }

        if parked.len() > MAX_PARKED / 2 {
            *failed_at.lock() = Some(Instant::now());
        }
        Ok(None)
    }
}
