//! A tunnel whose listeners are decided but not registered, for `piko doctor`. See [`Message::DryRun`].

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, Message, NO_CERTIFICATE};
use piko_tunnel::limits::MAX_LISTENERS;

use super::advertise;
use super::checks::{Accepted, Checks};
use super::listeners::Listeners;
use super::warnings::{address_warning, availability};
use crate::replicated::certificates::Availability;
use crate::replicated::reservations::{Permissions, PlannedClaims, Refusal};
use crate::upstream::state::PortState;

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
    let mut plan = Plan::default();
    let mut replies = vec![Message::DryRun];
    for _ in 0..=MAX_LISTENERS {
        for reply in &replies {
            if let Err(e) = sender.send(reply).await {
                return e;
            }
        }
        let Ok(Some(listen @ Message::Listen { id, .. })) = receiver.recv().await else { break };
        replies = match plan.add(listeners, id, listen).await {
            Ok(mut warnings) => {
                warnings.push(Message::Acceptable { id });
                warnings
            }
            Err((code, message)) => vec![Message::Refused { id, code: code.into(), message }],
        };
        tokio::task::yield_now().await;
    }
    SessionError::Closed
}

/// Returns a warning for each of the hosts whose certificate has failed.
fn certificate_warnings(shared: &PortState, id: u64, hosts: &[String]) -> impl Iterator<Item = Message> {
    let mut availability = availability(shared);
    hosts.iter().filter_map(move |host| match availability(host) {
        Availability::Failed(message) => Some(Message::Warning { id, code: NO_CERTIFICATE.into(), message }),
        _ => None,
    })
}

impl Plan {
    /// Decides on the listener `id` and adds it to the plan. Returns the warnings that it would get.
    async fn add(
        &mut self,
        listeners: &Listeners<'_>,
        id: u64,
        listen: Message,
    ) -> Result<Vec<Message>, Refusal> {
        let &Listeners { tunnel, shared, .. } = listeners;
        let checks = Checks { tunnel, shared, is_registered: false, planned_endpoints: self.endpoints };
        let Accepted { route, request, policy, plugin_allowed, .. } = checks.decide(listen).await?;
        if !request.is_empty() {
            let token = tunnel.agent.grant.claims();
            let permissions = Permissions { token: token.as_deref(), plugin_allowed };
            shared.options.reservations.plan(&route.endpoint, &request, permissions, &mut self.claims)?;
        }
        if !shared.registry.contains(&route) {
            self.endpoints += 1;
        }

        let (public, _) = advertise::listener(
            &shared.snapshot.load(),
            None,
            (&route.endpoint, route.protocol),
            &request.hosts,
            policy.as_deref(),
        );
        let hosts = advertise::tls_hosts(public.url.as_deref(), &request.hosts);
        let mut warnings: Vec<_> = certificate_warnings(shared, id, &hosts).collect();
        warnings.extend(address_warning(&shared.snapshot.load(), id, policy.as_deref()));
        Ok(warnings)
    }
}
