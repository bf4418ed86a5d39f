//! The decision on a `listen`, for a real listener or a dry run. After it, only the hosts and the port are left to
//! claim.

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
use crate::upstream::state::PortState;

/// The maximum number of one tunnel's listeners on the same endpoint. Each change scans all of an endpoint's listeners,
/// so closing a tunnel with thousands would block the worker for a second.
const MAX_PER_ENDPOINT: usize = 16;

/// A tunnel, and what it holds or would hold before the next listener.
pub(super) struct Checks<'a> {
    pub(super) tunnel: &'a Tunnel,
    pub(super) shared: &'a PortState,
    /// Whether the tunnel has a listener with the same ID.
    pub(super) is_registered: bool,
    /// The endpoints that a dry run would have added.
    pub(super) planned_endpoints: usize,
}

/// A listener that has passed the checks.
pub(super) struct Accepted {
    pub(super) route: RouteId,
    pub(super) request: ReservationRequest,
    pub(super) options: ListenerOptions,
    pub(super) policy: Option<Box<ListenerPolicy>>,
    /// Whether a plugin has allowed the listener explicitly.
    pub(super) plugin_allowed: bool,
}

impl Checks<'_> {
    /// Checks a [`Message::Listen`] against the plugins, the policies, the token and the limits.
    pub(super) async fn decide(&self, listen: Message) -> Result<Accepted, Refusal> {
        let Message::Listen { id, endpoint, protocol, policy, priority, hosts, port, previous_port, udp } =
            listen
        else {
            unreachable!("callers pass only `listen`");
        };
        let endpoint = EndpointKey { tenant: self.tunnel.agent.grant.tenant.clone(), endpoint };
        let request = ReservationRequest { hosts, port, previous_port, udp, ..ReservationRequest::default() };
        let listen = Listen { request: request.checked(&endpoint, protocol)?, endpoint, protocol };
        let plugin_allowed = self.admit(&listen).await?;
        let Listen { endpoint, request, .. } = listen;

        let guard = self.guard(policy.as_deref(), id, &endpoint.by(protocol))?;
        if self.is_registered {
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
        if !agent.grant.permits(endpoint) {
            return Ok(false);
        }
        let claims = agent.grant.claims();
        match on_listen(chain, agent, claims.as_deref(), listen).await {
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

    /// Compiles the listener's own policy, if it has one.
    fn guard(
        &self,
        policy: Option<&ListenerPolicy>,
        id: u64,
        route: &RouteKey,
    ) -> Result<Option<Arc<ListenerGuard>>, Refusal> {
        let Some(policy) = policy else { return Ok(None) };
        let snapshot = self.shared.snapshot.load();
        let guard = ListenerGuard::new(policy, id, route, &snapshot.policies)
            .map_err(|message| (INVALID_POLICY, message))?;
        Ok(Some(Arc::new(guard)))
    }

    /// Checks that the agent's token permits the endpoint.
    fn check_permitted(&self, endpoint: &EndpointKey) -> Result<(), Refusal> {
        let grant = &self.tunnel.agent.grant;
        if grant.permits(endpoint) {
            return Ok(());
        }
        let claims = grant.claims();
        let permitted = claims.as_ref().map(|claims| claims.endpoint_summary()).unwrap_or_default();
        let mut message = format!("endpoint not permitted: {endpoint}; the token permits {permitted}");
        if claims.is_some_and(|claims| claims.has_dot_after_prefix(endpoint)) {
            message.push_str(" (a trailing * does not match a dot)");
        }
        Err((NOT_PERMITTED, message))
    }
}
