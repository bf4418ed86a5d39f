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
use super::health_debounce::Reports;
use super::rate_limit::Changes;
use super::token_renewal::{Admitted, renew};
use super::warnings::{Warnings, address_warning};
use crate::config::Public;
use crate::replicated::reservations::{Lease, Permissions, Refusal, ReservationRequest};
use crate::route::registry::Registration;
use crate::upstream::agent::{Agent, Listen};
use crate::upstream::inventory::Tunnel;
use crate::upstream::state::Shared;

/// Maximum endpoint names in the log line of a new tunnel.
const MAX_LOGGED_NAMES: usize = 8;

/// Dropping this unregisters their upstreams.
pub(crate) struct Listeners<'a> {
    pub(super) tunnel: &'a Tunnel,
    pub(super) shared: &'a Arc<Shared>,
    pub(super) open: HashMap<u64, Registration>,
    /// The listeners with hosts, a port or UDP. Separate, so that the others need no memory for it.
    claimed: HashMap<u64, Claimed>,
    /// Boxed to keep the tunnel's task in its size class.
    pub(super) reports: Box<Reports>,
    pub(super) warnings: Box<Warnings>,
    pub(super) changes: Changes,
    pub(super) handover: Handover,
    /// See [`Message::Features`].
    retries_admission: bool,
    reads_details: bool,
    /// See [`Message::Features`].
    dialed_host: Option<Box<str>>,
    /// To be sent before the next reply.
    details: Option<Box<ListenerDetails>>,
}

struct Claimed {
    request: ReservationRequest,
    /// Released while the tunnel is suspended.
    lease: Option<Lease>,
    plugin_allowed: bool,
}

impl<'a> Listeners<'a> {
    pub(crate) fn new(tunnel: &'a Tunnel, shared: &'a Arc<Shared>) -> Listeners<'a> {
        Listeners {
            tunnel,
            shared,
            open: HashMap::new(),
            claimed: HashMap::new(),
            reports: Box::default(),
            warnings: Box::default(),
            changes: Changes::default(),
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
        for (id, (code, message)) in self.claimed.iter().filter_map(lost).collect::<Vec<_>>() {
            self.on(&Message::Unlisten { id });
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

    /// Undoes [`Listeners::suspend`]. If a listener cannot have what it had, the agent is asked for a new tunnel, on which
    /// it learns why.
    pub(super) fn restore(&mut self) {
        for (id, registration) in std::mem::take(&mut self.open) {
            self.changes.count(Instant::now());
            if self.reclaim(id, &registration.route().endpoint).is_some() {
                registration.restore();
                self.open.insert(id, registration);
            } else {
                self.tunnel.line().advance(Role::Leaving);
            }
        }
        self.tunnel.set_listeners(self.open.len());
    }

    fn reclaim(&mut self, id: u64, endpoint: &EndpointKey) -> Option<()> {
        let claimed = self.claimed.remove(&id);
        self.shared.check_tenant_limit(endpoint).ok()?;
        let Some(mut claimed) = claimed else { return Some(()) };
        if claimed.lease.is_none() {
            claimed.lease = self.claim(endpoint, &claimed.request, claimed.plugin_allowed).ok()?;
            (claimed.lease.as_ref().and_then(|lease| lease.port) == claimed.request.previous_port)
                .then_some(())?;
        }
        self.claimed.insert(id, claimed);
        Some(())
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
        info!(agent.addr = %addr, agent.id = id, agent.name = info.name, agent.version = version, endpoints, "agent connected");
    }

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
                    is_duplicate: self.open.contains_key(&id),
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
                Ok(Some(reply.unwrap_or_else(|(code, message)| Message::Refused {
                    id,
                    code: code.into(),
                    message,
                })))
            }
            other => {
                self.on(&other);
                Ok(None)
            }
        }
    }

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

    fn on(&mut self, message: &Message) {
        match *message {
            Message::Unlisten { id } => {
                if self.open.remove(&id).is_some() {
                    self.changes.count(Instant::now());
                }
                self.claimed.remove(&id);
                self.reports.forget(id);
                self.tunnel.set_listeners(self.open.len());
            }
            Message::BasicAuth { id } => {
                if let Some(registration) = self.open.get(&id) {
                    registration.set_basic_auth();
                }
            }
            Message::Leaving => self.handover.start(&mut self.open),
            Message::Health { id: Some(id), healthy: Some(healthy), .. } => {
                let is_deferred = self.reports.defer(id, healthy);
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
            // Load reports, and messages from newer agents.
            _ => {}
        }
    }

    pub(super) fn report(&mut self, id: u64, healthy: bool) {
        // The listener may have been rejected: an agent can report on it before it reads the rejection.
        if self.open.get(&id).is_some_and(|registration| registration.report(healthy)) {
            let now = Instant::now();
            self.reports.changed(id, now);
            self.changes.count(now);
        }
    }

    fn listen(&mut self, id: u64, accepted: Accepted) -> Result<Message, Refusal> {
        let Accepted { route, request, mut options, policy, plugin_allowed } = accepted;
        let endpoint = route.endpoint.clone();
        let protocol = route.protocol;
        let policy = policy.as_deref();
        let priority = options.priority;
        let lease = self.claim(&endpoint, &request, plugin_allowed).inspect_err(|_| {
            let mut details = Box::<ListenerDetails>::default();
            let token = self.tunnel.agent.admitted.claims();
            let permissions = Permissions { token: token.as_deref(), plugin_allowed };
            let needed =
                request.needed_endpoint(&self.shared.options.reservations.table(), &endpoint, permissions);
            details.needs_endpoint =
                needed.filter(|(_, name)| !request.needs_tls_mode && !name.starts_with('*'));
            self.details = (self.reads_details && details.needs_endpoint.is_some()).then_some(details);
        })?;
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
        debug!(%endpoint, protocol = route.protocol_name(), agent.addr = %self.tunnel.agent.addr, "registered endpoint");
        self.changes.count(Instant::now());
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

    fn claim(
        &self,
        endpoint: &EndpointKey,
        request: &ReservationRequest,
        plugin_allowed: bool,
    ) -> Result<Option<Lease>, Refusal> {
        if request.is_empty() {
            return Ok(None);
        }
        let token = self.tunnel.agent.admitted.claims();
        let permissions = Permissions { token: token.as_deref(), plugin_allowed };
        let lease = self.shared.options.reservations.acquire(endpoint, request, permissions);
        if let Err((code, reason)) = &lease {
            info!(%endpoint, agent.addr = %self.tunnel.agent.addr, code, reason, "claim refused");
        }
        lease.map(Some)
    }
}
