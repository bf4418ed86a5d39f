//! One agent's tunnel, from its handshake to the end of its last lane.

use std::sync::Arc;

use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::state::{CloseReason, Link};
use piko_tunnel::session::node;
use tracing::{debug, info};

use super::suspension;
use crate::upstream::agent::Agent;
use crate::upstream::control::{Listeners, event_loop};
use crate::upstream::inventory::Resumption;
use crate::upstream::state::PortState;

/// Starts HTTP/2 on an upgraded connection, and serves the tunnel until it and its lanes have ended.
///
/// This future stays allocated while the tunnel is idle, and `MAX_TUNNEL` bounds its size. That is why the futures that
/// it awaits box whatever they need only briefly.
pub(crate) async fn run(
    io: BoxIo,
    agent: &Arc<Agent>,
    resumption: Option<Resumption>,
    shared: &Arc<PortState>,
) {
    let handshake = node::handshake(io, &shared.options.tunnel);
    let (opener, driver, control) = tokio::select! {
        done = handshake => match done {
            Ok(parts) => parts,
            Err(e) => {
                shared.metrics.upstream.handshake_refused("tunnel");
                debug!(agent.addr = %agent.addr, error = %e, "tunnel handshake failed");
                return;
            }
        },
        () = shared.abort.cancelled() => return,
    };
    shared.metrics.upstream.handshake_accepted();
    let _open = shared.metrics.upstream.tunnel_opened();

    let tunnels = &shared.options.tunnels;
    let windows = opener.windows().clone();
    let entry = tunnels.enter(agent, shared.targets.add(agent.kind(), opener));
    let tunnel = &*entry.tunnel;
    let line = entry.tunnel.line();
    let attached = tunnels.attach(&entry.tunnel, &windows, agent.addr, resumption);
    shared.events.publish(agent.connected());

    let (mut sender, mut receiver) = control.split();
    let mut listeners = Listeners::new(tunnel, shared);
    let token_end = || agent.grant.ended(&shared.snapshot, &shared.options.revocations, Some(line));
    let reason = tokio::select! {
        ended = driver.resumable(attached.connection.handle()).run() => line.reason(&ended),
        ended = event_loop::serve(&mut listeners, &mut sender, &mut receiver) => line.reason(&ended),
        end = token_end() => end.as_str().to_owned(),
        never = tunnel.target.relieve() => match never {},
        never = suspension::watch(tunnel, &attached.connection, shared) => match never {},
        // Every poll of a token takes its lock, so each tunnel has a token of its own.
        () = shared.abort.child_token().cancelled_owned() => CloseReason::NodeStopped.to_string(),
    };

    shared.events.publish(agent.disconnected(reason.clone()));
    info!(agent.addr = %agent.addr, agent.id, reason, "agent disconnected");
    drop((listeners, attached));
    tunnel.set_listeners(0);
    agent.grant.release_reservations(&shared.options.reservations);

    // Streams may go on over the lanes, for as long as the token allows.
    tokio::select! {
        biased;
        () = line.until(|line| {
            line.link() == Link::Closed(CloseReason::Restarted) || tunnel.connections.lock().is_empty()
        }) => {}
        end = token_end() => {
            info!(agent.addr = %agent.addr, agent.id, reason = end.as_str(), "closing the remaining lanes");
        }
    }
}
