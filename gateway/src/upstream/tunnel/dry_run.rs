//! A tunnel whose listeners are decided but not registered, for `piko doctor`. See [`Message::DryRun`].

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message, NO_CERTIFICATE};
use piko_tunnel::limits::MAX_LISTENERS;

use super::checks::{Accepted, Checks};
use super::listeners::Listeners;
use super::warnings::availability;
use crate::replicated::certificates::Availability;
use crate::replicated::reservations::{Permissions, PlannedClaims, Refusal};
use crate::upstream::advertise;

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
            Ok(hosts) => {
                for availability in
                    hosts.iter().map(String::as_str).map(availability(listeners.shared)).collect::<Vec<_>>()
                {
                    if let Availability::Failed(message) = availability
                        && let Err(e) =
                            sender.send(&Message::Warning { id, code: NO_CERTIFICATE.into(), message }).await
                    {
                        return e;
                    }
                }
                Message::Acceptable { id }
            }
            Err((code, message)) => Message::Refused { id, code: code.into(), message },
        };
        tokio::task::yield_now().await;
    }
    SessionError::Closed
}

impl Plan {
    /// Returns the hosts that may need a certificate.
    async fn add(
        &mut self,
        &Listeners { tunnel, shared, .. }: &Listeners<'_>,
        listen: Message,
    ) -> Result<Vec<String>, Refusal> {
        let checks = Checks { tunnel, shared, is_duplicate: false, planned_endpoints: self.endpoints };
        let Accepted { route, request, plugin_allowed, .. } = checks.decide(listen).await?;
        if !request.is_empty() {
            let token = tunnel.agent.admitted.claims();
            let permissions = Permissions { token: token.as_deref(), plugin_allowed };
            shared.options.reservations.plan(&route.endpoint, &request, permissions, &mut self.claims)?;
        }
        self.endpoints += usize::from(!shared.registry.contains(&route));
        let public = shared.snapshot.load().addresses.urls(&route.endpoint, route.protocol, &request.hosts);
        Ok(advertise::tls_hosts(public.url.as_deref(), &request.hosts))
    }
}
