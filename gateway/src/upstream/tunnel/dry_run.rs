//! A tunnel whose listeners are decided but not registered, for `piko doctor`. See [`Message::DryRun`].

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message};
use piko_tunnel::limits::MAX_LISTENERS;

use super::checks::{Accepted, Checks};
use super::listeners::Listeners;
use crate::replicated::reservations::{Permissions, PlannedClaims, Refusal};

/// What the accepted listeners would hold, which counts against the later ones.
#[derive(Default)]
struct Plan {
    endpoints: usize,
    claims: PlannedClaims,
}

/// Responds to at most a tunnel's worth of listeners. Any other message ends the tunnel.
pub(super) async fn dry_run(
    listeners: &Listeners<'_>,
    sender: &mut ControlSender,
    receiver: &mut ControlReceiver,
) -> SessionError {
    let (mut plan, mut reply) = (Plan::default(), Message::DryRun);
    for _ in 0..=MAX_LISTENERS {
        if let Err(e) = sender.send(&reply).await {
            return e;
        }
        let Ok(Some(listen @ Message::Listen { id, .. })) = receiver.recv().await else { break };
        reply = match plan.add(listeners, listen).await {
            Ok(()) => Message::Acceptable { id },
            Err((code, message)) => Message::Refused { id, code: code.into(), message },
        };
        tokio::task::yield_now().await;
    }
    SessionError::Closed
}

impl Plan {
    async fn add(
        &mut self,
        &Listeners { tunnel, shared, .. }: &Listeners<'_>,
        listen: Message,
    ) -> Result<(), Refusal> {
        let checks = Checks { tunnel, shared, is_duplicate: false, planned_endpoints: self.endpoints };
        let Accepted { route, request, plugin_allowed, .. } = checks.decide(listen).await?;
        if !request.is_empty() {
            let token = tunnel.agent.admitted.claims();
            let permissions = Permissions { token: token.as_deref(), plugin_allowed };
            shared.options.reservations.plan(&route.endpoint, &request, permissions, &mut self.claims)?;
        }
        self.endpoints += usize::from(!shared.registry.contains(&route));
        Ok(())
    }
}
