//! The drain of a Go agent's tunnel.
//!
//! A Go agent reconnects only after its tunnel has closed, and the tunnel can close only between requests. Until then
//! it is the last resort for new requests, so that one long stream does not take the endpoint offline.

use std::time::Duration;

use piko_yamux::InFlight;
use tokio::sync::watch;
use tokio::time::timeout;

use super::listener::{Listener, Routing};
use crate::upstream::agent::Agent;
use crate::upstream::state::PortState;

/// How long new requests are held back to let the tunnel become idle. It leaves the agent time to reconnect within the
/// default `proxy.endpoint_grace`, for which those requests wait.
const PAUSE: Duration = Duration::from_millis(500);

/// Alternates between serving as a last resort and pausing, until the tunnel is idle or the grace period is nearly
/// over.
pub(super) async fn serve_until_idle(
    listener: &mut Listener,
    reloads: &mut watch::Receiver<()>,
    in_flight: &InFlight,
    agent: &Agent,
    shared: &PortState,
) {
    let _serving = shared.options.tunnels.keep_serving();
    let serve = async {
        let mut batch = in_flight.take_batch();
        // Every round waits for a request or for the pause.
        loop {
            if !batch.is_empty() {
                listener.set_routing(Routing::LastResort, shared);
                tokio::select! {
                    () = listener.follow(reloads, agent, shared) => return,
                    () = batch.wait() => {}
                }
            }
            listener.set_routing(Routing::Paused, shared);
            batch = in_flight.take_batch();
            tokio::select! {
                () = listener.follow(reloads, agent, shared) => return,
                idle = timeout(PAUSE, batch.wait()) => if idle.is_ok() { return },
            }
        }
    };
    // The grace period ends with a last pause, after which the tunnel closes in any case.
    let _ = timeout(shared.options.grace_period.saturating_sub(PAUSE), serve).await;
}
