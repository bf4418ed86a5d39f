//! The supervision of a suspended tunnel, which closes early if it has nothing to finish or buffers too much.

use std::convert::Infallible;
use std::time::Duration;

use piko_tunnel::liveness::lifecycle::{IDLE_RESUME_TIMEOUT, RELEASE_AFTER};
use piko_tunnel::liveness::state::{CloseReason, Link};
use piko_units::unix_time;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::upstream::agent::Agent;
use crate::upstream::inventory::{Connection, Tunnel, Tunnels};
use crate::upstream::state::PortState;

/// How often a suspended tunnel's memory is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The memory in bytes of an idle stream and its client's connection.
const PER_STREAM: u64 = 40 << 10;

/// Logs each suspension, and closes the tunnel if it has nothing to wait for. `connection` is the tunnel's own, and not
/// a lane.
pub(super) async fn watch(tunnel: &Tunnel, connection: &Connection, shared: &PortState) -> Infallible {
    loop {
        tunnel.line().until_suspended().await;
        // The future is boxed, because inline it would enlarge every idle tunnel.
        Box::pin(suspension(tunnel, connection, shared)).await;
    }
}

/// Supervises one suspension, until the tunnel recovers or is closed.
async fn suspension(tunnel: &Tunnel, connection: &Connection, shared: &PortState) {
    let agent = &tunnel.agent;
    let line = tunnel.line();
    let tunnels = &shared.options.tunnels;
    info!(agent.addr = %agent.addr, agent.id, streams = tunnel.target.inflight(), "tunnel suspended");
    let _counted = shared.metrics.upstream.tunnel_suspended();

    let not_resumed = async {
        sleep(IDLE_RESUME_TIMEOUT).await;
        line.until(|line| line.is_disconnected() && tunnel.is_idle()).await;
    };
    let drained = async {
        tunnels.until_draining().await;
        line.until(|line| line.link().is_down() && tunnel.is_idle()).await;
    };
    tokio::select! {
        () = line.until(|line| line.link().is_up()) => info!(agent.addr = %agent.addr, agent.id, "tunnel recovered"),
        () = not_resumed => tunnel.abort(CloseReason::NotResumed),
        () = drained => tunnel.abort(CloseReason::Draining),
        never = charge(tunnel, tunnels), if !tunnel.is_idle() => match never {},
        never = release_when_silent(connection, agent, shared) => match never {},
    }
}

/// Closes the socket of a connection that has been suspended for [`RELEASE_AFTER`]. The link stays suspended, so the
/// agent has all of `session_timeout` to resume it, and not just the short time that follows a reset.
pub(super) async fn release_when_silent(
    connection: &Connection,
    agent: &Agent,
    shared: &PortState,
) -> Infallible {
    let is_silent = || matches!(connection.line.link(), Link::Suspended { .. });
    let until_silent = || connection.line.until(move |_| is_silent());
    let until_not_silent = || connection.line.until(move |_| !is_silent());
    loop {
        until_silent().await;
        let is_still_silent = Box::pin(timeout(RELEASE_AFTER, until_not_silent())).await.is_err();
        if is_still_silent
            && !may_outlive_token(agent, shared)
            && let Some(handle) = connection.handle()
        {
            handle.release();
        }
        until_not_silent().await;
    }
}

/// Returns whether the session may last beyond the expiry of its token. The agent could not resume it with that token,
/// so its socket has to stay open.
fn may_outlive_token(agent: &Agent, shared: &PortState) -> bool {
    let end = (unix_time() + shared.options.tunnel.session_timeout).as_secs();
    // The claims set no deadline under `disable_disconnect_on_expiry`, although the token itself has an `exp`.
    let survives_expiry = agent.grant.claims().is_some_and(|claims| claims.remaining().is_none());
    survives_expiry && agent.token_expires_at().is_some_and(|at| at <= end)
}

/// Keeps counting the tunnel's buffers against the budget of all suspended tunnels, and closes those that the budget
/// evicts.
async fn charge(tunnel: &Tunnel, tunnels: &Tunnels) -> Infallible {
    let share = tunnels.suspended.enter(tunnel.agent.bundle, &tunnel.agent.grant.tenant);
    let traffic = &tunnel.agent.traffic;
    let sent = traffic.short_stream_bytes();
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let queued = traffic.buffered() + traffic.short_stream_bytes().saturating_sub(sent);
        let bytes = queued + tunnel.target.inflight() as u64 * PER_STREAM;
        let over_budget = share.set(usize::try_from(bytes).unwrap_or(usize::MAX));
        for evicted in over_budget.into_iter().filter_map(|name| tunnels.get(name)) {
            warn!(
                agent.id = evicted.agent.id,
                "closing the oldest suspended tunnel: together they exceed their memory budget"
            );
            evicted.abort(CloseReason::MemoryBudget);
        }
    }
}
