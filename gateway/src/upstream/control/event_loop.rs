//! The node's loop on a tunnel's control stream.

use std::time::Duration;

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::liveness::line::Change;
use piko_tunnel::liveness::state::Role;

use super::dry_run::dry_run;
use super::listeners::Listeners;
use crate::upstream::timer::sleep;

/// Agents register listeners in a burst, which is over after this long without another message.
const REGISTRATION_PAUSE: Duration = Duration::from_millis(100);

/// Handles control messages and changes of state. Returns only if the control stream fails.
///
/// Each round waits for one event, and sends the message that it calls for, if any.
pub(crate) async fn serve(
    listeners: &mut Listeners<'_>,
    sender: &mut ControlSender,
    receiver: &mut ControlReceiver,
) -> SessionError {
    let tunnel = listeners.tunnel;
    let shared = listeners.shared;
    let mut changes = tunnel.line().changes();
    let mut losses = shared.options.reservations.subscribe_losses();
    let mut cluster_size = shared.cluster_size.subscribe();
    let mut has_announced_shutdown = false;
    loop {
        let message = async {
            listeners.limiter.ready().await;
            // The message is boxed, like its handler, because both would otherwise enlarge every idle tunnel.
            receiver.recv().await.map(|message| message.map(Box::new))
        };
        let reply = tokio::select! {
            biased;
            // These futures are boxed, because most tunnels have no claims.
            Ok(()) = async { Box::pin(losses.changed()).await }, if listeners.has_claims() => {
                if let Err(e) = Box::pin(listeners.withdraw_lost(sender)).await {
                    return e;
                }
                None
            }
            // What the agent has changed during an outage applies before its listeners are restored.
            message = message => match message {
                Ok(Some(message)) if matches!(*message, Message::DryRun) && listeners.open.is_empty() => {
                    return Box::pin(dry_run(listeners, sender, receiver)).await;
                }
                Ok(Some(message)) => match Box::pin(listeners.handle(message, sender)).await {
                    Ok(reply) => reply,
                    Err(e) => return e,
                },
                Ok(None) => break,
                Err(e) => return e,
            },
            change = changes.next() => apply(change, listeners),
            () = shared.options.tunnels.until_drain_concerns(tunnel.line().role()),
                if !has_announced_shutdown && tunnel.line().role() <= Role::Leaving =>
            {
                // An agent that has stayed through a drain gets a second notice, which has the deadline.
                let is_leaving = tunnel.line().role() == Role::Leaving;
                tunnel.line().advance(Role::Leaving);
                is_leaving.then(|| drain_notice(listeners))
            }
            () = sleep(REGISTRATION_PAUSE), if tunnel.line().role() == Role::Registering => {
                tunnel.line().advance(Role::Serving);
                None
            }
            () = listeners.handover.replaced(&listeners.open) => Some(Message::Replaced),
            (id, healthy) = listeners.health.next() => {
                listeners.report(id, healthy);
                None
            }
            Ok(()) = cluster_size.changed() => Some(Message::Cluster { nodes: *cluster_size.borrow() }),
            count = tunnel.target.bulk.wanted() => Some(Message::BulkLanes { count }),
            warning = listeners.warnings.next(shared) => Some(warning),
        };
        has_announced_shutdown |= matches!(reply, Some(Message::Drain { grace_ms: 1.. }));
        if let Some(reply) = reply
            && let Err(e) = sender.send(&reply).await
        {
            return e;
        }
    }

    // The agent closed its side. Unregister its listeners and let in-flight streams finish.
    tunnel.line().advance(Role::Finishing);
    listeners.clear();
    sender.finish();
    std::future::pending().await
}

/// Applies a change of the tunnel's state to its listeners, and returns the message for the agent, if any.
fn apply(change: Change, listeners: &mut Listeners<'_>) -> Option<Message> {
    let is_retired = listeners.tunnel.line().role() >= Role::Retired;
    match change {
        Change::Role(Role::Serving) => listeners.log_connected(),
        Change::Role(Role::Leaving) if !is_retired => return Some(drain_notice(listeners)),
        Change::Suspended => listeners.suspend(),
        Change::Recovered if !is_retired => listeners.restore(),
        _ => {}
    }
    None
}

/// Builds the `drain` message. Its grace period is 0 unless the node is shutting down; the agent then has no deadline,
/// and disconnects once it has another tunnel.
fn drain_notice(listeners: &Listeners<'_>) -> Message {
    let grace = listeners.shared.options.tunnels.draining().borrow().unwrap_or_default();
    // A shutdown whose grace period has less than a millisecond left must still look like one.
    Message::Drain { grace_ms: grace.as_nanos().div_ceil(1_000_000) as u64 }
}
