//! One agent's tunnel and the control messages that add and remove its listeners.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use piko_plugin_host::{Hook, ListenOutcome};
use piko_tunnel::control::{
    ControlReceiver, ControlSender, INVALID_POLICY, ListenerPolicy, Message, NOT_PERMITTED,
};
use piko_tunnel::io::BoxIo;
use piko_tunnel::session::node;
use piko_tunnel::{SessionError, limits};
use piko_wire::{EndpointId, EndpointKey, Protocol};
use tokio::time::Instant;
use tracing::{debug, info};

use super::admit;
use super::changes::Changes;
use super::grant::TokenEnd;
use super::renew::renew;
use super::reports::Reports;
use super::shared::{Agent, Shared};
use super::timer::sleep;
use super::tunnels::Entry;
use crate::config::Public;
use crate::route::listener_guard::ListenerGuard;
use crate::route::registry::{ListenerOptions, Registration};
use crate::route::target::{Kind, Target, agent_key};

/// Agents register listeners in a burst. The connection is logged after this long without another message.
const LOG_DELAY: Duration = Duration::from_millis(100);
/// Maximum endpoint names in that log line.
const MAX_LOGGED_NAMES: usize = 8;

/// Maximum listeners of one tunnel on the same endpoint. Each change scans all of an endpoint's listeners, so closing a
/// tunnel with thousands would block the worker for a second.
const MAX_PER_ENDPOINT: usize = 16;

/// Runs one tunnel from the handshake to its end.
pub(super) async fn run(io: BoxIo, agent: &Agent, shared: &Shared) {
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
    let (agent_id, version) = (agent.id.clone(), agent.version.clone());
    let kind = Kind::Agent { addr: agent.addr, agent_id, key: agent_key(&agent.id), version };
    let target = shared.targets.add(kind, opener);
    let bundle = shared.options.tunnels.bundles.open(agent.bundle, &target, &shared.abort);
    shared.events.publish(agent.connected());
    let (mut sender, mut receiver) = control.split();
    let mut listeners = Listeners {
        agent,
        shared,
        target: target.clone(),
        open: HashMap::new(),
        reports: Reports::default(),
        changes: Changes::default(),
        entry: shared.options.tunnels.enter(target.id()),
    };
    let leave = listeners.entry.leave.clone();
    let ended = tokio::select! {
        ended = driver.run() => ended,
        ended = listeners.serve(&mut sender, &mut receiver) => ended,
        end = agent.admitted.ended(&shared.options.revocations, leave) => {
            match end {
                TokenEnd::Expired => info!(agent.addr = %agent.addr, agent.id, "token expired"),
                TokenEnd::Revoked => {
                    info!(agent.addr = %agent.addr, agent.id, "token revoked");
                    bundle.abort();
                }
            }
            SessionError::Closed
        }
        () = bundle.ended.cancelled() => SessionError::Closed,
    };
    target.set_leaving();
    shared.events.publish(agent.disconnected(ended.to_string()));
    info!(agent.addr = %agent.addr, agent.id, reason = %ended, "agent disconnected");
}

/// The listeners of one tunnel. Dropping this unregisters their upstreams.
struct Listeners<'a> {
    agent: &'a Agent,
    shared: &'a Shared,
    target: Arc<Target>,
    open: HashMap<u64, Registration>,
    reports: Reports,
    changes: Changes,
    entry: Entry<'a>,
}

impl Listeners<'_> {
    /// Handles control messages. Returns only if the control stream fails.
    async fn serve(&mut self, sender: &mut ControlSender, receiver: &mut ControlReceiver) -> SessionError {
        let mut drain = self.shared.options.tunnels.draining();
        let (mut drain_sent, mut logged) = (false, false);
        loop {
            let message = async {
                self.changes.ready().await;
                // Boxed, like its handler, because both would otherwise inflate every idle tunnel.
                receiver.recv().await.map(|message| message.map(Box::new))
            };
            let reply = tokio::select! {
                message = message => match message {
                    Ok(Some(message)) => match Box::pin(self.handle(message)).await {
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
                (id, healthy) = self.reports.next() => {
                    self.report(id, healthy);
                    None
                }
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
        self.target.set_leaving();
        sender.finish();
        std::future::pending().await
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
        let Agent { addr, id, version, .. } = self.agent;
        info!(agent.addr = %addr, agent.id = id, agent.version = version, endpoints, "agent connected");
    }

    async fn handle(&mut self, message: Box<Message>) -> Result<Option<Message>, SessionError> {
        if let Message::Renew { token } = &*message {
            let routes = self.open.values().map(Registration::route);
            let listeners = routes.map(|route| (route.endpoint.clone(), route.protocol)).collect();
            return Ok(Some(renew(self.agent, self.shared, &token.0, listeners).await));
        }
        Ok(self.admit(&message).await?.or_else(|| self.on(*message)))
    }

    /// Asks the plugins about a new listener, and returns the refusal if there is one. If a plugin fails, the tunnel is
    /// closed instead: an agent treats a refusal as final, but reconnects.
    async fn admit(&self, message: &Message) -> Result<Option<Message>, SessionError> {
        let (Message::Listen { id, endpoint, protocol, .. }, Some(chain)) =
            (message, self.shared.plugins.current())
        else {
            return Ok(None);
        };
        let endpoint = EndpointKey { tenant: self.agent.admitted.tenant.clone(), endpoint: endpoint.clone() };
        if !self.agent.admitted.permits(&endpoint) || !chain.has(Hook::Listen) {
            return Ok(None);
        }
        match admit::on_listen(chain, self.agent, &endpoint, *protocol).await {
            ListenOutcome::Unchecked | ListenOutcome::Allowed => Ok(None),
            ListenOutcome::Denied(message) => {
                info!(%endpoint, agent.addr = %self.agent.addr, reason = message, "listener denied by a plugin");
                Ok(Some(Message::Refused { id: *id, code: "listener_denied".into(), message }))
            }
            ListenOutcome::Failed => Err(SessionError::Closed),
        }
    }

    fn on(&mut self, message: Message) -> Option<Message> {
        match message {
            Message::Listen { id, endpoint, protocol, policy, priority } => {
                let options =
                    self.guard(policy.as_deref()).map(|policy| ListenerOptions { priority, policy });
                Some(match options.and_then(|options| self.listen(id, endpoint, protocol, options)) {
                    Ok(Public { url, proxy }) => {
                        Message::Listening { id, url, proxy, policy_enforced: policy.is_some(), priority }
                    }
                    Err((code, message)) => Message::Refused { id, code: code.into(), message },
                })
            }
            Message::Unlisten { id } => {
                if self.open.remove(&id).is_some() {
                    self.changes.count(Instant::now());
                }
                self.reports.forget(id);
                self.entry.set_listeners(self.open.len());
                None
            }
            Message::Health { id: Some(id), healthy: Some(healthy), .. } => {
                if !self.reports.defer(id, healthy) {
                    self.report(id, healthy);
                }
                None
            }
            // Load reports, and messages from newer agents.
            _ => None,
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
    ) -> Result<Option<Arc<ListenerGuard>>, (&'static str, String)> {
        let compile =
            |policy| ListenerGuard::new(policy, self.shared.rules.load().policy_set().logins.as_ref());
        policy
            .map(|policy| compile(policy).map(Arc::new))
            .transpose()
            .map_err(|message| (INVALID_POLICY, message))
    }

    fn listen(
        &mut self,
        id: u64,
        endpoint: EndpointId,
        protocol: Protocol,
        options: ListenerOptions,
    ) -> Result<Public, (&'static str, String)> {
        if self.open.contains_key(&id) {
            return Err(("duplicate_listener", format!("listener {id} is already open")));
        }
        let endpoint = EndpointKey { tenant: self.agent.admitted.tenant.clone(), endpoint };
        if !self.agent.admitted.permits(&endpoint) {
            return Err((NOT_PERMITTED, "endpoint not permitted".into()));
        }
        if self.open.len() >= limits::MAX_LISTENERS {
            return Err((
                "too_many_listeners",
                format!("a tunnel has at most {} listeners", limits::MAX_LISTENERS),
            ));
        }
        let max = self.shared.options.per_tenant;
        if endpoint.tenant.as_ref().is_some_and(|tenant| self.shared.registry.tenant_endpoints(tenant) >= max)
        {
            return Err(("too_many_listeners", format!("a tenant has at most {max} endpoints on a node")));
        }
        let route = endpoint.by(protocol);
        if self.shared.registry.count(&route, &self.target) >= MAX_PER_ENDPOINT {
            return Err((
                "too_many_listeners",
                format!("this tunnel already has {MAX_PER_ENDPOINT} listeners on {endpoint}"),
            ));
        }
        let public = self.public(&endpoint, protocol);
        debug!(%endpoint, ?protocol, agent.addr = %self.agent.addr, "registered endpoint");
        self.changes.count(Instant::now());
        self.open.insert(id, self.shared.registry.register(route, self.target.clone(), options));
        self.entry.set_listeners(self.open.len());
        Ok(public)
    }

    /// The public URLs of an endpoint. TCP endpoints are reached through `piko forward`, which can use any host of the
    /// port.
    fn public(&self, endpoint: &EndpointKey, protocol: Protocol) -> Public {
        let admission = self.shared.options.admission.load();
        let own = endpoint.tenant.as_ref().and_then(|tenant| admission.domains.get(tenant));
        let public = admission.public.as_ref().map(|public| public.of(endpoint, own.map(String::as_str)));
        let public = public.unwrap_or_default();
        match protocol {
            Protocol::Http => public,
            Protocol::Tcp => Public { proxy: public.proxy.or(public.url), url: None },
        }
    }
}

/// Waits until the node starts draining, and returns the grace period.
async fn draining(drain: &mut tokio::sync::watch::Receiver<Option<Duration>>) -> Duration {
    match drain.wait_for(Option::is_some).await.ok().and_then(|grace| *grace) {
        Some(grace) => grace,
        None => std::future::pending().await,
    }
}
