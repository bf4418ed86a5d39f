//! A tunnel's time in suspension.

use std::time::Duration;

use tokio::time::timeout;
use tracing::{info, warn};

use super::agent::Agent;
use super::shared::Shared;
use crate::route::target::Target;

/// How often a suspended tunnel's memory is counted.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// An estimate in bytes of a stream's own buffers, and of what it may queue before that is counted.
const PER_STREAM: u64 = 128 << 10;

/// Completes if the tunnel should close before `tunnel.session_timeout`: a draining node has nothing to wait for.
pub(super) async fn watch(target: &Target, agent: &Agent, shared: &Shared) {
    loop {
        target.line().until_suspended(true).await;
        // Boxed for the reason given in `timer.rs`.
        if !Box::pin(recovers(target, agent, shared)).await {
            return;
        }
    }
}

async fn recovers(target: &Target, agent: &Agent, shared: &Shared) -> bool {
    let (tunnels, streams) = (&shared.options.tunnels, target.inflight());
    info!(agent.addr = %agent.addr, agent.id, streams, "tunnel suspended");
    let _counted = shared.metrics.upstream.tunnel_suspended();
    let share = (streams > 0).then(|| tunnels.suspended.enter(agent.bundle));
    while timeout(CHECK_INTERVAL, target.line().until_suspended(false)).await.is_err() {
        if target.inflight() == 0 && tunnels.draining().borrow().is_some() {
            return false;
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
    true
}
