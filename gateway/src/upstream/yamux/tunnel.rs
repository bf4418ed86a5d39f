//! A Go agent's tunnel, from its 101 to its end.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use piko_tunnel::control::ControlStream;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::Role;
use piko_tunnel::session::node::Driver;
use piko_yamux::InFlight;
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::info;

use super::drain::serve_until_idle;
use super::listener;
use super::listener::Listener;
use crate::upstream::agent::Agent;
use crate::upstream::state::PortState;
use crate::upstream::timer::sleep;

/// The node's end of the in-memory session, and the task at its other end.
pub(super) struct Tunnel {
    pub(super) agent: Arc<Agent>,
    pub(super) listener: Listener,
    pub(super) reloads: watch::Receiver<()>,
    pub(super) driver: Driver<DuplexStream>,
    pub(super) control: ControlStream,
    pub(super) bridge: JoinHandle<Result<(), piko_yamux::Error>>,
    pub(super) in_flight: InFlight,
}

impl Tunnel {
    /// Serves the tunnel until the agent leaves, its token ends, a drain is over or the node stops.
    pub(super) async fn run(self, shared: Arc<PortState>) {
        let Tunnel { agent, mut listener, mut reloads, driver, control, bridge, in_flight } = self;
        let _open = shared.metrics.upstream.tunnel_opened();
        let entry = shared.options.tunnels.enter(&agent, listener.target.clone());
        entry.tunnel.set_listeners(1);
        shared.events.publish(agent.connected());
        log_connected(&listener, &agent, &shared);

        let (mut sender, mut receiver) = control.split();
        let serve = async {
            let route = async {
                tokio::select! {
                    () = listener.follow(&mut reloads, &agent, &shared) => {}
                    () = must_leave(entry.tunnel.line(), &shared) => {}
                }
                Box::pin(serve_until_idle(&mut listener, &mut reloads, &in_flight, &agent, &shared)).await;
            };
            tokio::select! {
                () = route => {}
                // The bridge sends no messages. It finishes its side when the agent leaves.
                _ = receiver.recv() => {}
            }
            listener.close();
            entry.tunnel.set_listeners(0);
            sender.finish();
            pending::<Infallible>().await
        };

        // A Go agent connects again only after this tunnel has closed, so a WebSocket must not hold it forever.
        let grace_end = async {
            must_leave(entry.tunnel.line(), &shared).await;
            sleep(shared.options.grace_period).await;
        };
        // A Go agent cannot renew its token, so it is not asked to leave before the token expires.
        let token_end = agent.grant.ended(&shared.snapshot, &shared.options.revocations, None);
        // If the session ends by itself, the bridge has the reason.
        let reason = tokio::select! {
            _ = driver.run() => None,
            never = serve => match never {},
            () = grace_end => Some("requests did not finish within the grace period"),
            end = token_end => Some(end.as_str()),
            () = shared.abort.cancelled() => Some("node stopped"),
        };

        listener.close();
        let reason = match reason {
            Some(reason) => reason.to_owned(),
            None => match bridge.await {
                Ok(Err(error)) => error.to_string(),
                _ => "tunnel drained".to_owned(),
            },
        };
        info!(agent.addr = %agent.addr, agent.id, reason, "agent disconnected");
        shared.events.publish(agent.disconnected(reason));
    }
}

/// Waits until the node drains this tunnel, or all of them. After that, it returns at once.
async fn must_leave(line: &Line, shared: &PortState) {
    tokio::select! {
        () = line.until_role(Role::Leaving) => {}
        () = shared.options.tunnels.until_draining() => line.advance(Role::Leaving),
    }
}

fn log_connected(listener: &Listener, agent: &Agent, shared: &PortState) {
    let endpoint = &listener.endpoint;
    let protocols = listener.protocols();
    let hint = listener::served(endpoint, shared).hint(endpoint);
    info!(
        agent.addr = %agent.addr, agent.id, endpoints = %endpoint, transport = "yamux", ?protocols, hint,
        "agent connected"
    );
}
