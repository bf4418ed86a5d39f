//! One agent's tunnel and the control messages that add and remove its listeners.

mod dry_run;

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use piko_plugin_host::{Hook, ListenOutcome};
use piko_tunnel::control::{
    ControlReceiver, ControlSender, INVALID_POLICY, ListenerDetails, ListenerPolicy, Message, NOT_PERMITTED,
    PLUGIN_FAILED,
};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::node;
use piko_tunnel::{SessionError, limits};
use piko_wire::{EndpointKey, RouteId, RouteKey};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::admit::{self, Listen};
use super::advertise;
use super::agent::Agent;
use super::changes::Changes;
use super::leaving::Leaving;
use super::outage;
use super::renew::{Admitted, renew};
use super::reports::Reports;
use super::shared::Shared;
use super::timer::sleep;
use super::tunnels::Entry;
use crate::config::Public;
use crate::replicated::reservations::{Lease, Permissions, Refusal, ReservationRequest};
use crate::route::registry::{ListenerOptions, Registration};
use crate::route::target::Target;
use piko_policy::ListenerGuard;

/// Agents register listeners in a burst. The connection is logged after this long without another message.
const LOG_DELAY: Duration = Duration::from_millis(100);
/// Maximum endpoint names in that log line.
const MAX_LOGGED_NAMES: usize = 8;

/// Maximum listeners of one tunnel on the same endpoint. Each change scans all of an endpoint's listeners, so closing a
/// tunnel with thousands would block the worker for a second.
const MAX_PER_ENDPOINT: usize = 16;

/// Runs one tunnel from the handshake to its end.
pub(super) async fn run(io: BoxIo, agent: &Arc<Agent>, shared: &Shared) {
    let handshake = node::handshake(io, &shared.options.tunnel);
    let (opener, driver, control) = tokio::select! {
        done = handshake => match done {
            Ok(parts) => parts,
            Err(e) => {
                shared.metrics.upstream.handshake_refused("tunnel");
                debug!(agent.addr = %agent.addr, error = %e, "tunnel handshake failed");
                return;
            }
        },
        () = shared.abort.cancelled() => return,
    };
    shared.metrics.upstream.handshake_accepted();
    let _open = shared.metrics.upstream.tunnel_opened();
    agent.traffic.add(opener.windows());
    let target = shared.targets.add(agent.kind(), opener);
    let bundle = shared.options.tunnels.bundles.open(agent.bundle, &target, &agent.traffic, &shared.abort);
    shared.events.publish(agent.connected());
    let (mut sender, mut receiver) = control.split();
    let mut listeners = Listeners {
        agent,
        shared,
        target: target.clone(),
        open: HashMap::new(),
        claimed: HashMap::new(),
        reports: Box::default(),
        changes: Changes::default(),
        leaving: Leaving::default(),
        retries_admission: false,
        reads_details: false,
        dialed_host: None,
        details: None,
        entry: shared.options.tunnels.enter(target.id(), agent),
    };
    let leave = listeners.entry.leave.clone();
    let reason = tokio::select! {
        ended = driver.resumable(agent.resume_handle()).run() => ended.to_string(),
        ended = listeners.serve(&mut sender, &mut receiver) => ended.to_string(),
        end = agent.admitted.ended(&shared.snapshot, &shared.options.revocations, leave) => end.as_str().to_owned(),
        never = target.relieve() => match never {},
        reason = outage::watch(&target, agent, shared) => {
            shared.options.tunnels.bundles.abort(agent.bundle);
            reason.to_owned()
        }
        () = bundle.ended.cancelled() => SessionError::Closed.to_string(),
    };
    target.set_leaving();
    shared.events.publish(agent.disconnected(reason.clone()));
    info!(agent.addr = %agent.addr, agent.id, reason, "agent disconnected");
    drop(listeners);
    agent.admitted.release_reservations(&shared.options.reservations);
    // Streams may go on over the lanes, for as long as the token allows.
    tokio::select! {
        () = bundle.lanes_closed() => {}
        _ = agent.admitted.ended(&shared.snapshot, &shared.options.revocations, CancellationToken::new()) => {}
    }
}

/// The listeners of one tunnel. Dropping this unregisters their upstreams.
struct Listeners<'a> {
    agent: &'a Agent,
    shared: &'a Shared,
    target: Arc<Target>,
    open: HashMap<u64, Registration>,
    /// The listeners with hosts, a port or UDP. Separate, so that the others need no memory for it.
    claimed: HashMap<u64, Claimed>,
    /// Boxed to keep the tunnel's task in its size class.
    reports: Box<Reports>,
    changes: Changes,
    leaving: Leaving,
    /// See [`Message::Features`].
    retries_admission: bool,
    reads_details: bool,
    /// See [`Message::Features`].
    dialed_host: Option<Box<str>>,
    /// To be sent before the next reply.
    details: Option<Box<ListenerDetails>>,
    entry: Entry<'a>,
}

struct Claimed {
    request: ReservationRequest,
    /// Released while the tunnel is suspended.
    lease: Option<Lease>,
    plugin_allowed: bool,
}

impl Listeners<'_> {
    /// Handles control messages. Returns only if the control stream fails.
    async fn serve(&mut self, sender: &mut ControlSender, receiver: &mut ControlReceiver) -> SessionError {
        let mut drain = self.shared.options.tunnels.draining();
        let mut losses = self.shared.options.reservations.subscribe_losses();
        let mut cluster_size = self.shared.cluster_size.subscribe();
        let (mut drain_sent, mut logged, mut suspended) = (false, false, false);
        loop {
            let message = async {
                self.changes.ready().await;
                // Boxed, like its handler, because both would otherwise inflate every idle tunnel.
                receiver.recv().await.map(|message| message.map(Box::new))
            };
            let reply = tokio::select! {
                message = message => match message {
                    Ok(Some(message)) if matches!(*message, Message::DryRun) && self.open.is_empty() => {
                        return Box::pin(self.dry_run(sender, receiver)).await;
                    }
                    Ok(Some(message)) => match Box::pin(self.handle(message, sender)).await {
                        Ok(reply) => reply,
                        Err(e) => return e,
                    },
                    Ok(None) => break,
                    Err(e) => return e,
                },
                grace = draining(&mut drain), if !drain_sent => {
                    drain_sent = true;
                    Some(Message::Drain { grace_ms: grace.as_millis() as u64 })
                }
                // No deadline: the agent disconnects once it has another tunnel.
                () = self.entry.leave.cancelled(), if !drain_sent => {
                    drain_sent = true;
                    Some(Message::Drain { grace_ms: 0 })
                }
                // Boxed, because most tunnels have no claims.
                Ok(()) = async { Box::pin(losses.changed()).await }, if !self.claimed.is_empty() => {
                    if let Err(e) = Box::pin(self.withdraw_lost(sender)).await {
                        return e;
                    }
                    None
                }
                () = self.leaving.replaced(&self.open) => Some(Message::Replaced),
                (id, healthy) = self.reports.next() => {
                    self.report(id, healthy);
                    None
                }
                () = self.target.line().until_suspended(!suspended) => {
                    suspended = !suspended;
                    if suspended { self.suspend() } else if !self.target.is_leaving() { self.restore() }
                    None
                }
                Ok(()) = cluster_size.changed() => Some(Message::Cluster { nodes: *cluster_size.borrow() }),
                count = self.target.bulk.wanted() => Some(Message::BulkLanes { count }),
                () = sleep(LOG_DELAY), if !logged => {
                    logged = true;
                    self.log_connected();
                    None
                }
            };
            if let Some(reply) = reply
                && let Err(e) = sender.send(&reply).await
            {
                return e;
            }
        }
        // The agent closed its side. Unregister its listeners and let in-flight streams finish.
        self.open.clear();
        self.claimed.clear();
        self.target.set_leaving();
        sender.finish();
        std::future::pending().await
    }

    /// Refuses the listeners that have lost a host or a port. The agent then retries them, as after any refusal.
    async fn withdraw_lost(&mut self, sender: &mut ControlSender) -> Result<(), SessionError> {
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
    fn suspend(&mut self) {
        self.open.values().for_each(Registration::withdraw);
        for claimed in self.claimed.values_mut() {
            claimed.request.previous_port = claimed.lease.take().and_then(|lease| lease.port);
        }
    }

    /// Undoes [`Listeners::suspend`]. If a listener cannot have what it had, the agent is asked for a new tunnel, on which
    /// it learns why.
    fn restore(&mut self) {
        for (id, registration) in std::mem::take(&mut self.open) {
            self.changes.count(Instant::now());
            if self.reclaim(id, &registration.route().endpoint).is_some() {
                registration.restore();
                self.open.insert(id, registration);
            } else {
                self.entry.leave.cancel();
            }
        }
        self.entry.set_listeners(self.open.len());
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
    fn log_connected(&self) {
        let mut names: Vec<_> = self.open.values().map(|listener| listener.route().to_string()).collect();
        names.sort_unstable();
        let more = names.len().saturating_sub(MAX_LOGGED_NAMES);
        names.truncate(MAX_LOGGED_NAMES);
        let mut endpoints = names.join(", ");
        if more > 0 {
            // Writing to a string does not fail.
            let _ = write!(endpoints, " and {more} more");
        }
        let Agent { addr, id, version, info, .. } = self.agent;
        info!(agent.addr = %addr, agent.id = id, agent.name = info.name, agent.version = version, endpoints, "agent connected");
    }

    async fn handle(
        &mut self,
        message: Box<Message>,
        sender: &mut ControlSender,
    ) -> Result<Option<Message>, SessionError> {
        match *message {
            Message::Renew { token } => {
                let listeners = self.admitted();
                Ok(Some(renew(self.agent, self.shared, &token.0, listeners).await))
            }
            Message::Listen { id, endpoint, protocol, policy, priority, hosts, port, previous_port, udp } => {
                let endpoint = EndpointKey { tenant: self.agent.admitted.tenant.clone(), endpoint };
                let request =
                    ReservationRequest { hosts, port, previous_port, udp, ..ReservationRequest::default() };
                let reply = match request.checked(&endpoint, protocol) {
                    Ok(request) => {
                        let listen = Listen { endpoint, protocol, request };
                        let admitted = self.admit(&listen).await?;
                        admitted
                            .and_then(|allowed| self.listen(id, listen, policy.as_deref(), priority, allowed))
                    }
                    Err(refusal) => Err(refusal),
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
            let (route, claimed) = (registration.route(), self.claimed.get(id));
            let request = claimed.map(|claimed| claimed.request.clone()).unwrap_or_default();
            Admitted {
                listen: Listen { endpoint: route.endpoint.clone(), protocol: route.protocol, request },
                port: claimed.and_then(|claimed| claimed.lease.as_ref()?.port),
                plugin_allowed: claimed.is_some_and(|claimed| claimed.plugin_allowed),
            }
        };
        self.open.iter().map(describe).collect()
    }

    /// Asks the plugins about a new listener, and returns whether one allowed it, or the refusal. If a plugin fails,
    /// the tunnel of an earlier agent is closed instead: it treats a refusal as final, but reconnects.
    async fn admit(&self, listen: &Listen) -> Result<Result<bool, Refusal>, SessionError> {
        let endpoint = &listen.endpoint;
        let chain = self.shared.snapshot.load().plugins.current().filter(|chain| chain.has(Hook::Listen));
        let Some(chain) = chain.filter(|_| self.agent.admitted.permits(endpoint)) else {
            return Ok(Ok(false));
        };
        let claims = self.agent.admitted.claims();
        match admit::on_listen(chain, self.agent, claims.as_deref(), listen).await {
            ListenOutcome::Unchecked => Ok(Ok(false)),
            ListenOutcome::Allowed => Ok(Ok(true)),
            ListenOutcome::Denied(message) => {
                info!(%endpoint, agent.addr = %self.agent.addr, reason = message, "listener denied by a plugin");
                Ok(Err(("listener_denied", message)))
            }
            ListenOutcome::Failed if self.retries_admission => {
                Ok(Err((PLUGIN_FAILED, "a plugin on the node could not check the listener; retrying".into())))
            }
            ListenOutcome::Failed => Err(SessionError::Closed),
        }
    }

    fn on(&mut self, message: &Message) {
        match *message {
            Message::Unlisten { id } => {
                if self.open.remove(&id).is_some() {
                    self.changes.count(Instant::now());
                }
                self.claimed.remove(&id);
                self.reports.forget(id);
                self.entry.set_listeners(self.open.len());
            }
            Message::BasicAuth { id } => {
                self.open.get(&id).into_iter().for_each(Registration::set_basic_auth)
            }
            Message::Leaving => self.leaving.start(&mut self.open),
            Message::Health { id: Some(id), healthy: Some(healthy), .. } => {
                let is_deferred = self.reports.defer(id, healthy);
                if !is_deferred {
                    self.report(id, healthy);
                }
            }
            Message::Features { retry_admission, details, ref host } => {
                (self.retries_admission, self.reads_details) = (retry_admission, details);
                self.dialed_host =
                    host.as_deref().filter(|host| host.len() <= advertise::MAX_HOST).map(Box::from);
            }
            // Load reports, and messages from newer agents.
            _ => {}
        }
    }

    fn report(&mut self, id: u64, healthy: bool) {
        // The listener may have been rejected: an agent can report on it before it reads the rejection.
        if self.open.get(&id).is_some_and(|registration| registration.report(healthy)) {
            let now = Instant::now();
            self.reports.changed(id, now);
            self.changes.count(now);
        }
    }

    fn guard(
        &self,
        policy: Option<&ListenerPolicy>,
        id: u64,
        route: &RouteKey,
    ) -> Result<Option<Arc<ListenerGuard>>, Refusal> {
        let snapshot = self.shared.snapshot.load();
        policy.inspect(|policy| snapshot.trust_warning.log_once(&policy.allow_ips));
        let compile = |policy| ListenerGuard::new(policy, id, route, &snapshot.policies);
        policy
            .map(|policy| compile(policy).map(Arc::new))
            .transpose()
            .map_err(|message| (INVALID_POLICY, message))
    }

    fn check_permitted(&self, endpoint: &EndpointKey) -> Result<(), Refusal> {
        if !self.agent.admitted.permits(endpoint) {
            let permitted =
                self.agent.admitted.claims().map(|claims| claims.endpoint_summary()).unwrap_or_default();
            return Err((
                NOT_PERMITTED,
                format!("endpoint not permitted: {endpoint}; the token permits {permitted}"),
            ));
        }
        Ok(())
    }

    /// A new reason for a refusal also belongs in [`dry_run`].
    fn listen(
        &mut self,
        id: u64,
        listen: Listen,
        policy: Option<&ListenerPolicy>,
        priority: u8,
        plugin_allowed: bool,
    ) -> Result<Message, Refusal> {
        let Listen { endpoint, protocol, request } = listen;
        let options = ListenerOptions {
            priority,
            policy: self.guard(policy, id, &endpoint.by(protocol))?,
            ..ListenerOptions::default()
        };
        if self.open.contains_key(&id) {
            return Err(("duplicate_listener", format!("listener {id} is already open")));
        }
        self.check_permitted(&endpoint)?;
        if self.open.len() >= limits::MAX_LISTENERS {
            return Err((
                "too_many_listeners",
                format!("a tunnel has at most {} listeners", limits::MAX_LISTENERS),
            ));
        }
        self.shared.check_tenant_limit(&endpoint)?;
        let route = if request.udp { RouteId::udp(endpoint.clone()) } else { endpoint.by(protocol).into() };
        if self.shared.registry.count(&route, &self.target) >= MAX_PER_ENDPOINT {
            return Err((
                "too_many_listeners",
                format!("this tunnel already has {MAX_PER_ENDPOINT} listeners on {endpoint}"),
            ));
        }
        let lease = self.claim(&endpoint, &request, plugin_allowed).inspect_err(|_| {
            let mut details = Box::<ListenerDetails>::default();
            details.needs_endpoint =
                request.needed_endpoint(&self.shared.options.reservations.table(), &endpoint);
            self.details = (self.reads_details && details.needs_endpoint.is_some()).then_some(details);
        })?;
        let (hosts, port) = (request.hosts.clone(), lease.as_ref().and_then(|lease| lease.port));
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
        debug!(%endpoint, protocol = route.protocol_name(), agent.addr = %self.agent.addr, "registered endpoint");
        self.changes.count(Instant::now());
        self.open.insert(id, self.shared.registry.register(route, self.target.clone(), options));
        self.entry.set_listeners(self.open.len());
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
        let token = self.agent.admitted.claims();
        let permissions = Permissions { token: token.as_deref(), plugin_allowed };
        let lease = self.shared.options.reservations.acquire(endpoint, request, permissions);
        if let Err((code, reason)) = &lease {
            info!(%endpoint, agent.addr = %self.agent.addr, code, reason, "claim refused");
        }
        lease.map(Some)
    }
}

/// Waits until the node starts draining, and returns the grace period.
pub(super) async fn draining(drain: &mut tokio::sync::watch::Receiver<Option<Duration>>) -> Duration {
    match drain.wait_for(Option::is_some).await.ok().and_then(|grace| *grace) {
        Some(grace) => grace,
        None => std::future::pending().await,
    }
}
