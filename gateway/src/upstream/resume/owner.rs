//! The tickets of this node's tunnels and lanes, and the decision to resume one.

use std::net::IpAddr;
use std::sync::Arc;

use http::StatusCode;
use piko_plugin_host::Hook;
use piko_tunnel::io::BoxIo;
use piko_tunnel::liveness::line::Line;
use piko_tunnel::liveness::state::Role;
use piko_tunnel::resume::handshake::{Greeting, RESUME_REFUSED, ResumeRequest, Ticket, UNKNOWN_TUNNEL};
use piko_tunnel::resume::{Offsets, ResumeError, ResumeHandle};
use tokio::sync::oneshot;
use tracing::debug;

use crate::snapshot::Current;
use crate::upstream::agent::Agent;
use crate::upstream::handshake::Rejection;
use crate::upstream::inventory::{Resumption, Tunnels};
use crate::upstream::state::PortState;

/// Issues a ticket for a new tunnel or lane, if both ends support resumption. Returns the stream to run the session on,
/// or `None` if the greeting could not be sent.
pub(in crate::upstream) async fn greet(
    mut io: BoxIo,
    agent: &Agent,
    shared: &PortState,
) -> Option<(BoxIo, Option<Resumption>)> {
    if !agent.can_resume || !shared.options.tunnel.resume {
        return Some((io, None));
    }
    let ticket = Ticket::random(&shared.options.node_id);
    let secret = ticket.secret;
    Greeting::Ticket(ticket).send(&mut io).await.ok()?;
    let (io, handle) = ResumeHandle::wrap(io, &shared.options.tunnel);
    Some((io, Some((secret, handle))))
}

/// An authenticated request to resume.
pub(super) struct ResumeAttempt {
    pub(super) request: ResumeRequest,
    /// The digest of the agent's tenant and subject, from `Grant::principal`.
    pub(super) principal: String,
    pub(super) from: IpAddr,
    pub(super) is_relayed: bool,
}

/// An attempt that the owner has accepted. The tunnel is untouched until [`Permitted::attach`].
pub(super) struct Permitted {
    handle: ResumeHandle,
    offsets: Offsets,
    greeting: Greeting,
    /// The connection's state, if it must be retired because it may only finish its open streams.
    unadmitted: Option<Arc<Line>>,
}

/// Returns the HTTP error for an attempt that the owner refuses.
pub(super) fn rejection(error: ResumeError) -> Rejection {
    match error {
        ResumeError::Closed => {
            Rejection::new(StatusCode::GONE, UNKNOWN_TUNNEL, "this agent has no such tunnel")
        }
        other => Rejection::new(StatusCode::CONFLICT, RESUME_REFUSED, other.to_string()),
    }
}

impl ResumeAttempt {
    /// Decides whether the attempt may resume its tunnel. Another principal's tunnel counts as closed, so that the
    /// response does not confirm a secret.
    pub(super) fn check(&self, tunnels: &Tunnels, snapshot: &Current) -> Result<Permitted, ResumeError> {
        let (tunnel, connection) =
            tunnels.by_ticket(self.request.ticket.secret).ok_or(ResumeError::Closed)?;
        if tunnel.agent.grant.principal() != self.principal {
            return Err(ResumeError::Closed);
        }

        let handle = connection.handle().ok_or(ResumeError::Closed)?.clone();
        let received = handle.received();
        let offsets = Offsets::new(self.request.attempt, self.request.received, received);
        handle.check(offsets)?;

        let has_moved = connection.from.to_canonical() != self.from.to_canonical();
        // A plugin may have admitted the listeners by the previous address.
        let has_hook = snapshot.load().plugins.current().is_some_and(|chain| chain.has(Hook::Listen));
        let may_serve = !(has_moved && has_hook) && connection.line.role() < Role::Retired;
        Ok(Permitted {
            handle,
            offsets,
            greeting: Greeting::Resumed { received, replace: has_moved || self.is_relayed, may_serve },
            unadmitted: (!may_serve).then(|| connection.line.clone()),
        })
    }
}

impl Permitted {
    /// Moves the tunnel to `io`, unless another attempt has won. The receiver completes when `io` is closed.
    pub(super) async fn attach(&mut self, mut io: BoxIo) -> Option<oneshot::Receiver<()>> {
        self.greeting.send(&mut io).await.ok()?;
        if let Some(line) = self.unadmitted.take() {
            line.advance(Role::Retired);
        }
        self.handle.resume(io, self.offsets).inspect_err(|error| debug!(%error, "failed to resume")).ok()
    }

    /// Closes the attached connection, unless a later attempt has replaced it.
    pub(super) fn disconnect(&self) {
        self.handle.disconnect(self.offsets);
    }
}
