//! The listeners of one tunnel, and the control messages that add and remove them.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::Arc;

use piko_tunnel::SessionError;
use piko_tunnel::control::{ControlSender, ListenerDetails, Message, PLUGIN_FAILED};
use piko_tunnel::liveness::state::{CloseReason, Role};
use piko_wire::EndpointKey;
use tokio::time::Instant;
use tracing::{debug, info};

use super::advertise;
use super::checks::{Accepted, Checks};
use super::handover::Handover;
use super::health_debounce::HealthDebouncer;
use super::rate_limit::ChangeLimiter;
use super::token_renewal::{Admitted, renew};
use super::warnings::{Warnings, address_warning};
use crate::config::Public;
use crate::replicated::reservations::{Lease, Permissions, Refusal, ReservationRequest};
use crate::route::registry::Registration;
use crate::upstream::agent::{Agent, Listen};
use crate::upstream::inventory::Tunnel;
use crate::upstream::state::PortState;

/// The maximum number of endpoint names in the log line of a new tunnel.
const MAX_LOGGED_NAMES: usize = 8;

/// The listeners of one tunnel. Dropping this unregisters their upstreams.
pub(crate) struct Listeners<'a> {
    pub(super) tunnel: &'a Tunnel,
    pub(super) shared: &'a Arc<PortState>,
    /// The registered listeners, by the ID that the agent chose.
    pub(super) open: HashMap<u64, Registration>,
    /// The listeners with hosts, a port or UDP. They have a map of their own, so that the others need no memory for it.
    claimed: HashMap<u64, Claimed>,
    /// This and `warnings` are boxed to keep the tunnel's task in its size class.
    pub(super) health: Box<HealthDebouncer>,
    pub(super) warnings: Box<Warnings>,
    pub(super) limiter: ChangeLimiter,
    pub(super) handover: Handover,
    /// Whether the agent retries a listener that is refused with [`PLUGIN_FAILED`], according to [`Message::Features`].
    retries_admission: bool,
    /// Whether the agent reads [`Message::Details`] and [`Message::Warning`].
    reads_details: bool,
    /// The host that the agent dialed without TLS, from which a node without a public URL derives one.
    dialed_host: Option<Box<str>>,
    /// The details to send before the next reply.
    details: Option<Box<ListenerDetails>>,
}

/// What a listener has claimed, kept so that it can claim the same after a suspension.
struct Claimed {
    request: ReservationRequest,
    /// The granted hosts and port, which are released while the tunnel is suspended.
    lease: Option<Lease>,
    plugin_allowed: bool,
}

impl<'a> Listeners<'a> {
    pub(crate) fn new(tunnel: &'a Tunnel, shared: &'a Arc<PortState>) -> Listeners<'a> {
        Listeners {
            tunnel,
            shared,
            open: HashMap::new(),
            claimed: HashMap::new(),
            health: Box::default(),
            warnings: Box::default(),
            limiter: ChangeLimiter::default(),
            handover: Handover::default(),
            retries_admission: false,
            reads_details: false,
            dialed_host: None,
            details: None,
        }
    }

    pub(super) fn has_claims(&self) -> bool {
        !self.claimed.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.open.clear();
        self.claimed.clear();
        self.tunnel.set_listeners(0);
    }

    /// Refuses the listeners that have lost a host or a port. The agent then retries them, as after any refusal.
    pub(super) async fn withdraw_lost(&mut self, sender: &mut ControlSender) -> Result<(), SessionError> {
        let lost = |(id, claimed): (&u64, &Claimed)| {
            Some((*id, claimed.lease.as_ref()?.check(&claimed.request).err()?))
        };
        let refusals: Vec<_> = self.claimed.iter().filter_map(lost).collect();
        for (id, (code, message)) in refusals {
            self.unlisten(id);
            sender.send(&Message::Refused { id, code: code.into(), message }).await?;
        }
        Ok(())
    }

    /// Withdraws the listeners from routing, and frees their hosts and ports for a replacement.
    pub(super) fn suspend(&mut self) {
        for registration in self.open.values() {
            registration.withdraw();
        }
        for claimed in self.claimed.values_mut() {
            claimed.request.previous_port = claimed.lease.take().and_then(|lease| lease.port);
        }
    }

    /// Undoes [`Listeners::suspend`]. If a listener cannot have what it had, the agent is asked for a new tunnel, on
    /// which it learns why.
    pub(super) fn restore(&mut self) {
        for (id, registration) in std::mem::take(&mut self.open) {
            self.limiter.count(Instant::now());
            if self.reclaim(id, &registration.route().endpoint) {
                registration.restore();
                self.open.insert(id, registration);
            } else {
                self.tunnel.line().advance(Role::Leaving);
            }
        }
        self.tunnel.set_listeners(self.open.len());
    }

    /// Claims a listener's hosts and port again after a suspension. Returns whether it has the same as before, and its
    /// tenant still has room for it.
    fn reclaim(&mut self, id: u64, endpoint: &EndpointKey) -> bool {
        let claimed = self.claimed.remove(&id);
        if self.shared.check_tenant_limit(endpoint).is_err() {
            return false;
        }
        let Some(mut claimed) = claimed else { return true };
        if claimed.lease.is_none() {
            let Ok(lease) = self.claim(endpoint, &claimed.request, claimed.plugin_allowed) else {
                return false;
            };
            if lease.as_ref().and_then(|lease| lease.port) != claimed.request.previous_port {
                return false;
            }
            claimed.lease = lease;
        }
        self.claimed.insert(id, claimed);
        true
    }

    /// Logs one line per tunnel, regardless of the number of endpoints.
    pub(super) fn log_connected(&self) {
        let mut names: Vec<_> = self.open.values().map(|listener| listener.route().to_string()).collect();
        names.sort_unstable();
        let more = names.len().saturating_sub(MAX_LOGGED_NAMES);
        names.truncate(MAX_LOGGED_NAMES);
        let mut endpoints = names.join(", ");
        if more > 0 {
            // Writing to a string does not fail.
            let _ = write!(endpoints, " and {more} more");
        }
        let Agent { addr, id, version, info, .. } = &*self.tunnel.agent;
        info!(
            agent.addr = %addr, agent.id = id, agent.name = info.name, agent.version = version, endpoints,
            "agent connected"
        );
    }

    /// Handles a message from the agent, and returns the reply if it has one.
    pub(super) async fn handle(
        &mut self,
        message: Box<Message>,
        sender: &mut ControlSender,
    ) -> Result<Option<Message>, SessionError> {
        match *message {
            Message::Renew { token } => {
                let listeners = self.admitted();
                Ok(Some(renew(&self.tunnel.agent, self.shared, &token.0, listeners).await))
            }
            Message::Listen { id, .. } => {
                let checks = Checks {
                    tunnel: self.tunnel,
                    shared: self.shared,
                    is_registered: self.open.contains_key(&id),
                    planned_endpoints: 0,
                };
                let reply = match checks.decide(*message).await {
                    Err((PLUGIN_FAILED, reason)) if self.retries_admission => {
                        Err((PLUGIN_FAILED, reason + "; retrying"))
                    }
                    // An earlier agent treats a refusal as final, but reconnects.
                    Err((PLUGIN_FAILED, _)) => {
                        self.tunnel.line().close(CloseReason::Refused);
                        return Err(SessionError::Closed);
                    }
                    decided => decided.and_then(|accepted| self.listen(id, accepted)),
                };
                if let Some(details) = self.details.take() {
                    sender.send(&Message::Details(details)).await?;
                }
                let refused = |(code, message): Refusal| Message::Refused { id, code: code.into(), message };
                Ok(Some(reply.unwrap_or_else(refused)))
            }
            other => {
                self.apply(&other);
                Ok(None)
            }
        }
    }

    /// Describes the open listeners, for checking them against a new token.
    fn admitted(&self) -> Vec<Admitted> {
        let describe = |(id, registration): (&u64, &Registration)| {
            let route = registration.route();
            let claimed = self.claimed.get(id);
            let request = claimed.map(|claimed| claimed.request.clone()).unwrap_or_default();
            Admitted {
                listen: Listen { endpoint: route.endpoint.clone(), protocol: route.protocol, request },
                port: claimed.and_then(|claimed| claimed.lease.as_ref()?.port),
                plugin_allowed: claimed.is_some_and(|claimed| claimed.plugin_allowed),
            }
        };
        self.open.iter().map(describe).collect()
    }

    /// Applies a message that needs no reply.
    fn apply(&mut self, message: &Message) {
        match *message {
            Message::Unlisten { id } => self.unlisten(id),
            Message::BasicAuth { id } => {
                if let Some(registration) = self.open.get(&id) {
                    registration.set_basic_auth();
                }
            }
            Message::Leaving => self.handover.start(&mut self.open),
            Message::Health { id: Some(id), healthy: Some(healthy), .. } => {
                let is_deferred = self.health.defer(id, healthy);
                if !is_deferred {
                    self.report(id, healthy);
                }
            }
            Message::Features { retry_admission, details, ref host } => {
                self.retries_admission = retry_admission;
                self.reads_details = details;
                self.dialed_host =
                    host.as_deref().filter(|host| host.len() <= advertise::MAX_HOST).map(Box::from);
            }
            // The rest are load reports, and messages from newer agents.
            _ => {}
        }
    }

    fn unlisten(&mut self, id: u64) {
        if self.open.remove(&id).is_some() {
            self.limiter.count(Instant::now());
        }
        self.claimed.remove(&id);
        self.health.forget(id);
        self.tunnel.set_listeners(self.open.len());
    }

    /// Applies the result of a listener's health check.
    pub(super) fn report(&mut self, id: u64, healthy: bool) {
        // The listener may have been rejected: an agent can report on it before it reads the rejection.
        let Some(registration) = self.open.get(&id) else { return };
        let has_changed = registration.report(healthy);
        if has_changed {
            let now = Instant::now();
            self.health.changed(id, now);
            self.limiter.count(now);
        }
    }

    /// Claims an accepted listener's hosts and port, registers it, and returns the [`Message::Listening`].
    fn listen(&mut self, id: u64, accepted: Accepted) -> Result<Message, Refusal> {
        let Accepted { route, request, mut options, policy, plugin_allowed } = accepted;
        let endpoint = route.endpoint.clone();
        let protocol = route.protocol;
        let policy = policy.as_deref();
        let priority = options.priority;

        let lease = match self.claim(&endpoint, &request, plugin_allowed) {
            Ok(lease) => lease,
            Err(refusal) => {
                self.details = self.refusal_details(&endpoint, &request, plugin_allowed);
                return Err(refusal);
            }
        };
        let hosts = request.hosts.clone();
        let port = lease.as_ref().and_then(|lease| lease.port);
        options.claims = lease.as_ref().map(|lease| Arc::new(lease.claims()));
        if lease.is_some() || request.udp {
            self.claimed.insert(id, Claimed { request, lease, plugin_allowed });
        }

        let snapshot = self.shared.snapshot.load();
        let (Public { url, proxy }, details) = advertise::listener(
            &snapshot,
            self.dialed_host.as_deref(),
            (&endpoint, protocol),
            &hosts,
            policy,
        );
        self.details = self.reads_details.then_some(details);
        let address = port.and_then(|port| snapshot.addresses.port(&endpoint, port));

        debug!(
            %endpoint, protocol = route.protocol_name(), agent.addr = %self.tunnel.agent.addr,
            "registered endpoint"
        );
        self.limiter.count(Instant::now());
        let registration = self.shared.registry.register(route, self.tunnel.target.clone(), options);
        let address_warning = address_warning(&snapshot, id, policy);
        if self.reads_details {
            self.warnings.add(id, registration.downgrade(), advertise::tls_hosts(url.as_deref(), &hosts));
            self.warnings.queue(address_warning);
        }
        self.open.insert(id, registration);
        self.tunnel.set_listeners(self.open.len());
        Ok(Message::Listening {
            id,
            url,
            proxy,
            policy_enforced: policy.is_some(),
            priority,
            hosts,
            port,
            address,
        })
    }

    /// Returns the details for a refused claim, if the agent reads them and another endpoint could serve one of the
    /// hosts.
    fn refusal_details(
        &self,
        endpoint: &EndpointKey,
        request: &ReservationRequest,
        plugin_allowed: bool,
    ) -> Option<Box<ListenerDetails>> {
        if !self.reads_details || request.needs_tls_mode {
            return None;
        }
        let token = self.tunnel.agent.grant.claims();
        let permissions = Permissions { token: token.as_deref(), plugin_allowed };
        let (host, name) =
            request.needed_endpoint(&self.shared.options.reservations.table(), endpoint, permissions)?;
        if name.starts_with('*') {
            return None;
        }
        let mut details = Box::<ListenerDetails>::default();
        details.needs_endpoint = Some((host, name));
        Some(details)
    }

    /// Acquires the hosts and the port that a listener asks for. Returns `Ok(None)` if it asks for none.
    fn claim(
        &self,
        endpoint: &EndpointKey,
        request: &ReservationRequest,
        plugin_allowed: bool,
    ) -> Result<Option<Lease>, Refusal> {
        if request.is_empty() {
            return Ok(None);
        }
        let token = self.tunnel.agent.grant.claims();
        let permissions = Permissions { token: token.as_deref(), plugin_allowed };
        let lease = self.shared.options.reservations.acquire(endpoint, request, permissions);
        if let Err((code, reason)) = &lease {
            info!(%endpoint, agent.addr = %self.tunnel.agent.addr, code, reason, "claim refused");
        }
        lease.map(Some)
    }
}
