//! The search for a certain node behind a load balancer.
//!
//! With round robin, trying again is enough. With `leastconn`, every attempt reaches the emptiest node, until the agent
//! parks enough connections there.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue, StatusCode};
use piko_tunnel::handshake::PARK;
use piko_tunnel::limits::PARK_TIMEOUT;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::resume::handshake::Greeting;
use tokio::time::Instant;

use super::cluster::Cluster;
use super::{NodeConnection, Purpose};
use crate::error::{AgentError, DialError};

impl Cluster {
    /// Dials until a node accepts `purpose`, and returns `None` if none does. Without `parks`, it dials once. It stops
    /// early when one of the `tunnels` goes down, whose replacement is more urgent.
    pub(crate) async fn search(
        &self,
        purpose: &Purpose,
        parks: bool,
        tunnels: &[Arc<Line>],
    ) -> Result<Option<(NodeConnection, Option<Greeting>)>, AgentError> {
        let (mut parked, deadline) = (Vec::new(), Instant::now() + PARK_TIMEOUT);
        // Each iteration takes one of a few permits.
        loop {
            let permits = parks.then(|| self.connections.for_parking()).flatten();
            let headers = HeaderMap::from_iter(permits.as_ref().map(|_| (PARK, HeaderValue::from(1))));
            match self.dial_resumable(purpose, headers).await {
                Ok((connection, Some(Greeting::Parked))) => {
                    if permits.is_none()
                        || Instant::now() >= deadline
                        || tunnels.iter().any(|line| !line.link().is_up())
                    {
                        return Ok(None);
                    }
                    parked.push((connection, permits));
                }
                Err(AgentError::Dial(DialError::Refused {
                    status: StatusCode::CONFLICT,
                    by_node: true,
                    ..
                })) => return Ok(None),
                // The parked connections may have filled a limit.
                Err(_) if !parked.is_empty() => return Ok(None),
                dialed => return dialed.map(Some),
            }
        }
    }
}
