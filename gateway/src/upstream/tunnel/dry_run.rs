//! A tunnel whose listeners are decided but not registered, for `piko doctor`. See [`Message::DryRun`].

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlReceiver, ControlSender, ListenerPolicy, Message, PLUGIN_FAILED};
use piko_tunnel::limits::MAX_LISTENERS;
use piko_wire::{EndpointKey, RouteId};

use super::Listeners;
use crate::replicated::reservations::{Permissions, PlannedClaims, Refusal, ReservationRequest};
use crate::upstream::admit::Listen;

/// What the accepted listeners would hold, which counts against the later ones.
#[derive(Default)]
struct Plan {
    endpoints: usize,
    claims: PlannedClaims,
}

impl Listeners<'_> {
    /// Responds to at most a tunnel's worth of listeners. Any other message ends the tunnel.
    pub(super) async fn dry_run(
        &self,
        sender: &mut ControlSender,
        receiver: &mut ControlReceiver,
    ) -> SessionError {
        let (mut plan, mut reply) = (Plan::default(), Message::DryRun);
        for _ in 0..=MAX_LISTENERS {
            if let Err(e) = sender.send(&reply).await {
                return e;
            }
            let Ok(Some(Message::Listen { id, endpoint, protocol, policy, hosts, port, udp, .. })) =
                receiver.recv().await
            else {
                break;
            };
            let endpoint = EndpointKey { tenant: self.agent.admitted.tenant.clone(), endpoint };
            let request = ReservationRequest { hosts, port, udp, ..ReservationRequest::default() };
            reply = match plan.add(self, id, Listen { endpoint, protocol, request }, policy.as_deref()).await
            {
                Ok(()) => Message::Acceptable { id },
                Err((code, message)) => Message::Refused { id, code: code.into(), message },
            };
            tokio::task::yield_now().await;
        }
        SessionError::Closed
    }
}

impl Plan {
    async fn add(
        &mut self,
        tunnel: &Listeners<'_>,
        id: u64,
        mut listen: Listen,
        policy: Option<&ListenerPolicy>,
    ) -> Result<(), Refusal> {
        listen.request = listen.request.checked(&listen.endpoint, listen.protocol)?;
        let failed = |_| (PLUGIN_FAILED, "a plugin on the node could not check the listener".to_owned());
        let plugin_allowed = tunnel.admit(&listen).await.map_err(failed)??;
        let (Listen { endpoint, protocol, request }, shared) = (listen, tunnel.shared);
        tunnel.guard(policy, id, &endpoint.by(protocol))?;
        tunnel.check_permitted(&endpoint)?;
        shared.check_tenant_limit_after(&endpoint, self.endpoints)?;
        if !request.is_empty() {
            let token = tunnel.agent.admitted.claims();
            let permissions = Permissions { token: token.as_deref(), plugin_allowed };
            shared.options.reservations.plan(&endpoint, &request, permissions, &mut self.claims)?;
        }
        let route = if request.udp { RouteId::udp(endpoint) } else { endpoint.by(protocol).into() };
        self.endpoints += usize::from(!shared.registry.contains(&route));
        Ok(())
    }
}
