//! The agent's loop on a tunnel's control stream.

use std::collections::VecDeque;
use std::time::Duration;

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::liveness::line::{Change, Changes, Line};
use piko_tunnel::liveness::state::{CloseReason, Role};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::accept::Streams;
use super::notice::{Granted, Notice};
use super::register;
use super::registrations::Registrations;
use super::renewal::Renewal;
use crate::registry::Follower;
use crate::serve::health::UnhealthyEndpoints;

/// A node of any release closes its ports within this time of announcing its shutdown.
const PORTS_CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// The channels between a tunnel and the supervisor.
pub(crate) struct SupervisorChannels {
    pub(crate) id: u64,
    pub(crate) notices: mpsc::Sender<(u64, Notice)>,
    /// This channel gets the new state when a refused listener is registered after all, or one loses its hosts or port.
    pub(crate) grants: mpsc::Sender<Granted>,
    pub(crate) unhealthy: watch::Receiver<UnhealthyEndpoints>,
    pub(crate) renewal: Renewal,
}

/// The state of the loop on one tunnel's control stream.
pub(super) struct Control<'a> {
    pub(super) line: &'a Line,
    pub(super) changes: Changes<'a>,
    pub(super) streams: &'a Streams,
    pub(super) sender: ControlSender,
    pub(super) receiver: ControlReceiver,
    /// The node's messages that [`register::read_ahead`] has queued while the agent was sending.
    pub(super) received: VecDeque<Message>,
    pub(super) registrations: Registrations,
    /// The endpoints that have been reported to the node as unhealthy.
    pub(super) reported: UnhealthyEndpoints,
    /// The notices of the tunnel's resumer, which are passed on to the supervisor.
    pub(super) resumer: mpsc::Receiver<Notice>,
    pub(super) supervisor: SupervisorChannels,
    /// When the node will have closed its ports. This is set from the announcement of its shutdown until then.
    pub(super) ports_close_at: Option<Instant>,
}

impl Control<'_> {
    /// Runs until the tunnel reaches [`Role::Finishing`]. If it is called again after that, it keeps reporting to the
    /// supervisor. The session must be polled meanwhile.
    pub(super) async fn run(&mut self) -> Result<(), SessionError> {
        let line = self.line;
        let streams = self.streams;
        loop {
            let role = line.role();
            let outgoing = tokio::select! {
                biased;
                Some(notice) = self.resumer.recv() => self.notify(notice).await,
                change = self.changes.next() => match change {
                    Change::Role(Role::Finishing) => return Ok(()),
                    change => self.on_change(change).await,
                },
                next = next_role(line, streams) => {
                    line.advance(next);
                    Vec::new()
                }
                () = sleep_until(self.ports_close_at.unwrap_or_else(Instant::now)), if self.ports_close_at.is_some() => {
                    self.ports_close_at = None;
                    // The node waits for its streams, and a flow has no end to wait for.
                    streams.end_flows.cancel();
                    self.notify(Notice::PortsClosed).await
                }
                renew = self.supervisor.renewal.next(), if role < Role::Finishing => vec![renew],
                message = register::next_message(&mut self.receiver, &mut self.received) => self.on_message(message?).await,
                Ok(()) = self.supervisor.unhealthy.changed(), if role < Role::Retired => {
                    let unhealthy = self.supervisor.unhealthy.borrow_and_update().clone();
                    let before = std::mem::replace(&mut self.reported, unhealthy);
                    health_updates(&self.registrations.listeners, &before, &self.reported)
                }
                updates = self.registrations.updates(), if role < Role::Retired => {
                    self.supervisor.renewal.pending().into_iter().chain(updates).collect()
                }
            };
            self.send(&outgoing).await?;
        }
    }

    async fn send(&mut self, messages: &[Message]) -> Result<(), SessionError> {
        // The control stream gets more window only while the node's responses are read.
        tokio::select! {
            biased;
            sent = register::send_all(&mut self.sender, messages) => sent,
            e = register::read_ahead(&mut self.receiver, &mut self.received) => Err(e),
        }
    }

    /// Reacts to a change of the tunnel's link or role, and returns the messages for the node.
    async fn on_change(&mut self, change: Change) -> Vec<Message> {
        match change {
            Change::Suspended => self.notify(Notice::Suspended).await,
            Change::Recovered => self.notify(Notice::Recovered(self.registrations.public.clone())).await,
            Change::Role(Role::Leaving) if self.line.role() == Role::Leaving => vec![Message::Leaving],
            Change::Role(Role::Retired) => {
                // The listeners are unregistered before GOAWAY, so that requests that the node routes in between are
                // still served.
                let all =
                    self.registrations.listeners.known().map(|entry| Message::Unlisten { id: entry.id });
                // A failure to send, as in an outage, must not end the open streams.
                if self.send(&all.collect::<Vec<_>>()).await.is_err() {
                    self.line.advance(Role::Finishing);
                }
                self.streams.end_flows.cancel();
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Handles a message from the node, and returns the messages to send back.
    async fn on_message(&mut self, message: Message) -> Vec<Message> {
        match message {
            Message::Drain { grace_ms } => {
                if grace_ms > 0 {
                    self.ports_close_at = Some(Instant::now() + PORTS_CLOSE_WITHIN);
                }
                return self.notify(Notice::Drain(Duration::from_millis(grace_ms))).await;
            }
            Message::BulkLanes { count } => return self.notify(Notice::BulkLanes(count)).await,
            Message::Cluster { nodes } => return self.notify(Notice::Cluster(nodes)).await,
            Message::Replaced => self.streams.shutdown.replaced.cancel(),
            Message::Renewed => self.supervisor.renewal.accepted(),
            Message::RenewalRefused { code, message } => self.supervisor.renewal.refused(&code, &message),
            _ if self.line.role() >= Role::Retired => {}
            response => return self.on_response(response).into_iter().collect(),
        }
        Vec::new()
    }

    /// Handles the node's decision on a listener. Returns the listener's health report if it has been registered.
    fn on_response(&mut self, response: Message) -> Option<Message> {
        let registrations = &mut self.registrations;
        let is_withdrawal = registrations.is_withdrawal(&response);
        let registered = registrations.on_message(response).unwrap_or_else(|error| {
            warn!(node.id = %registrations.node_id, %error, "closing the tunnel");
            self.line.close(CloseReason::Refused);
            None
        });
        if is_withdrawal || registered.as_ref().is_some_and(|registered| registered.is_retry) {
            // The report is only for display, so it may be dropped.
            let granted = (registrations.node_id.clone(), registrations.public.clone());
            let _ = self.supervisor.grants.try_send(granted);
        }

        // The node ignored health reports while the listener was refused.
        let entry = registered?.entry;
        let healthy = Some(!self.reported.contains(entry.service.endpoint.as_str()));
        Some(Message::Health { inflight: 0, id: Some(entry.id), healthy })
    }

    /// Sends a notice to the supervisor. Returns an empty list of messages for the node, for use in the arms of `run`.
    async fn notify(&mut self, notice: Notice) -> Vec<Message> {
        // Sending fails only during shutdown.
        let _ = self.supervisor.notices.send((self.supervisor.id, notice)).await;
        Vec::new()
    }
}

/// Waits for a change of role that a tunnel makes without its supervisor, and returns the new role.
async fn next_role(line: &Line, streams: &Streams) -> Role {
    match line.role() {
        Role::Serving => {
            streams.shutdown.leaving.cancelled().await;
            Role::Leaving
        }
        Role::Retired => {
            // Streams may be on their way until the node has read `unlisten`.
            line.until_resumed().await;
            line.queueing_delay().await;
            streams.open.wait().await;
            Role::Finishing
        }
        _ => std::future::pending().await,
    }
}

/// Builds a health message for each listener whose state differs between `before` and `now`.
fn health_updates(
    listeners: &Follower,
    before: &UnhealthyEndpoints,
    now: &UnhealthyEndpoints,
) -> Vec<Message> {
    let mut updates = Vec::new();
    for entry in listeners.known() {
        let endpoint = entry.service.endpoint.as_str();
        let was_healthy = !before.contains(endpoint);
        let is_healthy = !now.contains(endpoint);
        if is_healthy != was_healthy {
            updates.push(Message::Health { inflight: 0, id: Some(entry.id), healthy: Some(is_healthy) });
        }
    }
    updates
}
