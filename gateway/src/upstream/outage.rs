//! A tunnel's time in suspension.

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::agent::Agent;
use super::shared::Shared;
use crate::route::target::{Target, agent_key};

/// How often a suspended tunnel's memory is counted.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An estimate in bytes of a stream's own buffers, and of what it may queue before that is counted.
const PER_STREAM: u64 = 128 << 10;

/// How long a tunnel that has lost its connection and has nothing to finish waits to be resumed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// With fewer unacknowledged bytes, the replay buffer holds only PINGs and the like.
const IDLE_BYTES: u64 = 256;

/// Completes, with the reason, if a suspended tunnel has nothing to wait for.
pub(super) async fn watch(target: &Target, agent: &Agent, shared: &Shared) -> &'static str {
    loop {
        target.line().until_suspended(true).await;
        // Boxed for the reason given in `timer.rs`.
        if let Err(reason) = Box::pin(recovers(target, agent, shared)).await {
            return reason;
        }
    }
}

async fn recovers(target: &Target, agent: &Agent, shared: &Shared) -> Result<(), &'static str> {
    let since = Instant::now();
    let (tunnels, streams) = (&shared.options.tunnels, target.inflight());
    info!(agent.addr = %agent.addr, agent.id, streams, "tunnel suspended");
    let _counted = shared.metrics.upstream.tunnel_suspended();
    let share = (streams > 0).then(|| tunnels.suspended.enter(agent.bundle));
    while timeout(CHECK_INTERVAL, target.line().until_suspended(false)).await.is_err() {
        if target.inflight() == 0 && tunnels.draining().borrow().is_some() {
            return Err("suspended on a draining node");
        }
        if agent
            .instance
            .is_some_and(|instance| tunnels.restarts.has_replaced(instance, agent_key(&agent.id)))
        {
            return Err("the agent has restarted");
        }
        let is_idle = target.inflight() == 0
            && agent.resume_handle().is_some_and(|handle| handle.unacknowledged() < IDLE_BYTES);
        if is_idle && target.line().is_disconnected() && since.elapsed() >= IDLE_TIMEOUT {
            return Err("tunnel closed by the peer");
        }
        let bytes = agent.traffic.buffered() + target.inflight() as u64 * PER_STREAM;
        for name in share.iter().flat_map(|share| share.set(bytes)) {
            let evicted = tunnels.bundles.target(name);
            let id = evicted.as_ref().map(|target| target.kind().name());
            warn!(
                agent.id = id,
                "closing the oldest suspended tunnel: together they exceed their memory budget"
            );
            tunnels.bundles.abort(name);
        }
    }
    info!(agent.addr = %agent.addr, agent.id, "tunnel recovered");
    Ok(())
}
