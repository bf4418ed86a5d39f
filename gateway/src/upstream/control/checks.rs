//! The decision on a `listen`, which a dry run shares. Only the hosts and the port are left to claim.

use std::sync::Arc;

use piko_plugin_host::{Hook, ListenOutcome};
use piko_policy::ListenerGuard;
use piko_tunnel::control::{INVALID_POLICY, ListenerPolicy, Message, NOT_PERMITTED, PLUGIN_FAILED};
use piko_tunnel::limits::MAX_LISTENERS;
use piko_wire::{EndpointKey, RouteId, RouteKey};
use tracing::info;

use crate::replicated::reservations::{Refusal, ReservationRequest};
use crate::route::registry::ListenerOptions;
use crate::upstream::agent::{Listen, on_listen};
use crate::upstream::inventory::Tunnel;
use crate::upstream::state::Shared;

/// Maximum listeners of one tunnel on the same endpoint. Each change scans all of an endpoint's listeners, so closing a
/// tunnel with thousands would block the worker for a second.
const MAX_PER_ENDPOINT: usize = 16;

/// A tunnel, and what it holds or would hold before the next listener.
pub(super) struct Checks<'a> {
    pub(super) tunnel: &'a Tunnel,
    pub(super) shared: &'a Shared,
    /// Whether it has a listener with the same ID.
    pub(super) is_duplicate: bool,
    /// The endpoints that a dry run would have added.
    pub(super) planned_endpoints: usize,
}

/// A listener that has passed.
pub(super) struct Accepted {
    pub(super) route: RouteId,
    pub(super) request: ReservationRequest,
    pub(super) options: ListenerOptions,
    pub(super) policy: Option<Box<ListenerPolicy>>,
    pub(super) plugin_allowed: bool,
}

impl Checks<'_> {
    pub(super) async fn decide(&self, listen: Message) -> Result<Accepted, Refusal> {
        let Message::Listen { id, endpoint, protocol, policy, priority, hosts, port, previous_port, udp } =
            listen
        else {
            unreachable!("callers pass only `listen`");
        };
        let endpoint = EndpointKey { tenant: self.tunnel.agent.admitted.tenant.clone(), endpoint };
        let request = ReservationRequest { hosts, port, previous_port, udp, ..ReservationRequest::default() };
        let listen = Listen { request: request.checked(&endpoint, protocol)?, endpoint, protocol };
        let plugin_allowed = self.admit(&listen).await?;
        let Listen { endpoint, request, .. } = listen;
        let guard = self.guard(policy.as_deref(), id, &endpoint.by(protocol))?;
        if self.is_duplicate {
            return Err(("duplicate_listener", format!("listener {id} is already open")));
        }
        self.check_permitted(&endpoint)?;
        if self.tunnel.listeners() >= MAX_LISTENERS {
            return Err(("too_many_listeners", format!("a tunnel has at most {MAX_LISTENERS} listeners")));
        }
        self.shared.check_tenant_limit_after(&endpoint, self.planned_endpoints)?;
        let route = if request.udp { RouteId::udp(endpoint.clone()) } else { endpoint.by(protocol).into() };
        if self.shared.registry.count(&route, &self.tunnel.target) >= MAX_PER_ENDPOINT {
            return Err((
                "too_many_listeners",
                format!("this tunnel already has {MAX_PER_ENDPOINT} listeners on {endpoint}"),
            ));
        }
        let options = ListenerOptions { priority, policy: guard, ..ListenerOptions::default() };
        Ok(Accepted { route, request, options, policy, plugin_allowed })
    }

    /// Runs the plugins' `on-listen` hooks, and returns whether one allowed the listener.
    async fn admit(&self, listen: &Listen) -> Result<bool, Refusal> {
        let endpoint = &listen.endpoint;
        let agent = &self.tunnel.agent;
        let chain = self.shared.snapshot.load().plugins.current().filter(|chain| chain.has(Hook::Listen));
        let Some(chain) = chain else { return Ok(false) };
        if !agent.admitted.permits(endpoint) {
            return Ok(false);
        }
        let claims = agent.admitted.claims();
        match on_listen::on_listen(chain, agent, claims.as_deref(), listen).await {
            ListenOutcome::Unchecked => Ok(false),
            ListenOutcome::Allowed => Ok(true),
            ListenOutcome::Denied(message) => {
                info!(%endpoint, agent.addr = %agent.addr, reason = message, "listener denied by a plugin");
                Err(("listener_denied", message))
            }
            ListenOutcome::Failed => {
                Err((PLUGIN_FAILED, "a plugin on the node could not check the listener".into()))
            }
        }
    }

    fn guard(
        &self,
        policy: Option<&ListenerPolicy>,
        id: u64,
        route: &RouteKey,
    ) -> Result<Option<Arc<ListenerGuard>>, Refusal> {
        let snapshot = self.shared.snapshot.load();
        let compile = |policy| ListenerGuard::new(policy, id, route, &snapshot.policies);
        policy
            .map(|policy| compile(policy).map(Arc::new))
            .transpose()
            .map_err(|message| (INVALID_POLICY, message))
    }

    fn check_permitted(&self, endpoint: &EndpointKey) -> Result<(), Refusal> {
        if !self.tunnel.agent.admitted.permits(endpoint) {
            let claims = self.tunnel.agent.admitted.claims();
            let permitted = claims.as_ref().map(|claims| claims.endpoint_summary()).unwrap_or_default();
            let mut message = format!("endpoint not permitted: {endpoint}; the token permits {permitted}");
            if claims.is_some_and(|claims| claims.has_dot_after_prefix(endpoint)) {
                message.push_str(" (a trailing * does not match a dot)");
            }
            return Err((NOT_PERMITTED, message));
        }
        Ok(())
    }
}
