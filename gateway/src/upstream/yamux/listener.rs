//! The one listener of a Go agent, registered for each protocol that its endpoint and the plugins allow.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use piko_plugin_host::{Hook, ListenOutcome};
use piko_policy::Served;
use piko_tunnel::liveness::rtt::RoundTrip;
use piko_tunnel::liveness::state::Role;
use piko_wire::{EndpointKey, Protocol};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::replicated::reservations::ReservationRequest;
use crate::route::registry::{ListenerOptions, Registration};
use crate::route::target::Target;
use crate::route::upstream::LAST_RESORT;
use crate::upstream::agent::{Agent, Listen, on_listen};
use crate::upstream::handshake::Rejection;
use crate::upstream::state::PortState;

/// The delay before a failed `on-listen` is called again for an open tunnel.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The maximum length of a plugin's reason for a denial. Go's client reads only the first KiB of a refusal.
const MAX_REASON_CHARS: usize = 200;

/// The share of new requests that a listener gets.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Routing {
    /// The listener gets requests like any other upstream.
    Normal,
    /// The listener gets only the requests that no other upstream can take.
    LastResort,
    /// The listener gets no requests.
    Paused,
}

/// A Go agent's listener, which has up to two registrations because the agent does not name its protocol.
pub(super) struct Listener {
    pub(super) endpoint: EndpointKey,
    pub(super) target: Arc<Target>,
    round_trip: RoundTrip,
    protocols: Vec<Protocol>,
    routing: Routing,
    /// The registration for TCP. While `http` exists too, this one is marked as a duplicate, so that the listener
    /// counts once.
    tcp: Option<Registration>,
    http: Option<Registration>,
}

impl Listener {
    pub(super) fn new(endpoint: EndpointKey, target: Arc<Target>, round_trip: RoundTrip) -> Listener {
        Listener {
            endpoint,
            target,
            round_trip,
            protocols: Vec::new(),
            routing: Routing::Normal,
            tcp: None,
            http: None,
        }
    }

    /// Makes the listener routable for exactly these protocols.
    pub(super) fn register(&mut self, protocols: &[Protocol], shared: &PortState) {
        self.protocols =
            [Protocol::Http, Protocol::Tcp].into_iter().filter(|one| protocols.contains(one)).collect();
        let protocols = if self.routing == Routing::Paused { &[] } else { protocols };
        let priority = if self.routing == Routing::LastResort { LAST_RESORT } else { 0 };
        let has_http = protocols.contains(&Protocol::Http);
        let register = |protocol| {
            let is_duplicate = protocol == Protocol::Tcp && has_http;
            let yamux = Some(self.round_trip.clone());
            let options = ListenerOptions { priority, yamux, is_duplicate, ..ListenerOptions::default() };
            shared.registry.register(self.endpoint.by(protocol), self.target.clone(), options)
        };

        let had_http = self.http.is_some();
        // New registrations are added before old ones are removed, so that the endpoint stays online.
        if has_http && !had_http {
            self.http = Some(register(Protocol::Http));
        }
        if !protocols.contains(&Protocol::Tcp) {
            self.tcp = None;
        } else if self.tcp.is_none() || has_http != had_http {
            self.tcp = Some(register(Protocol::Tcp));
        }
        if !has_http {
            self.http = None;
        }
    }

    pub(super) fn set_routing(&mut self, routing: Routing, shared: &PortState) {
        self.routing = routing;
        // The previous registrations are dropped last, so that the endpoint stays online.
        let _previous = (self.tcp.take(), self.http.take());
        self.register(&self.protocols(), shared);
    }

    /// Stops routing to the listener for good. Requests in flight continue.
    pub(super) fn close(&mut self) {
        // The tunnel of an agent that has left by itself can still be drained.
        if self.target.line().role() == Role::Leaving {
            self.target.line().advance(Role::Retired);
        }
        self.tcp = None;
        self.http = None;
    }

    pub(super) fn protocols(&self) -> Vec<Protocol> {
        self.protocols.clone()
    }

    /// Keeps the registrations in step with the configuration and the plugins. It never returns.
    pub(super) async fn follow(
        &mut self,
        reloads: &mut watch::Receiver<()>,
        agent: &Agent,
        shared: &PortState,
    ) {
        // The channel never closes, because `shared` holds the sender.
        while reloads.changed().await.is_ok() {
            while !self.update(agent, shared).await {
                let _ = timeout(RETRY_DELAY, reloads.changed()).await;
            }
        }
    }

    /// Registers the protocols that the current configuration and plugins allow. Returns `false` if a plugin failed.
    async fn update(&mut self, agent: &Agent, shared: &PortState) -> bool {
        let before = self.protocols();
        let (mut protocols, added): (Vec<_>, Vec<_>) = served(&self.endpoint, shared)
            .protocols
            .into_iter()
            .partition(|protocol| before.contains(protocol));
        // Protocols are withdrawn before others are admitted, since a plugin may be slow.
        self.register(&protocols, shared);
        let admitted = admit(&self.endpoint, &added, agent, shared).await;
        let has_failed = admitted.as_ref().is_err_and(|rejection| rejection.status.is_server_error());
        protocols.extend(admitted.unwrap_or_default());

        // Another reload may have happened meanwhile.
        let now = served(&self.endpoint, shared);
        protocols.retain(|protocol| now.protocols.contains(protocol));
        self.register(&protocols, shared);

        let endpoint = &self.endpoint;
        let protocols = self.protocols();
        if protocols != before {
            let hint = now.hint(endpoint);
            warn!(%endpoint, agent.addr = %agent.addr, ?protocols, hint, "protocols of a Go agent changed");
        }
        !has_failed
    }
}

/// Returns the protocols that the current configuration and plugins leave for Go agents of the endpoint.
pub(super) fn served(endpoint: &EndpointKey, shared: &PortState) -> Served {
    let snapshot = shared.snapshot.load();
    snapshot.policies.protocols(endpoint, snapshot.plugins.hooks_for(endpoint))
}

/// Asks the plugins about each protocol, and returns those that they allow. It is an error if they deny all.
pub(super) async fn admit(
    endpoint: &EndpointKey,
    protocols: &[Protocol],
    agent: &Agent,
    shared: &PortState,
) -> Result<Vec<Protocol>, Rejection> {
    let Some(chain) = shared.snapshot.load().plugins.current().filter(|chain| chain.has(Hook::Listen)) else {
        return Ok(protocols.to_vec());
    };
    let claims = agent.grant.claims();
    let mut allowed = Vec::new();
    let mut denial = None;
    for &protocol in protocols {
        let listen = Listen { endpoint: endpoint.clone(), protocol, request: ReservationRequest::default() };
        match on_listen(chain.clone(), agent, claims.as_deref(), &listen).await {
            ListenOutcome::Unchecked | ListenOutcome::Allowed => allowed.push(protocol),
            ListenOutcome::Denied(reason) => {
                info!(%endpoint, ?protocol, agent.addr = %agent.addr, reason, "listener denied by a plugin");
                denial.get_or_insert_with(|| reason.chars().take(MAX_REASON_CHARS).collect::<String>());
            }
            ListenOutcome::Failed => {
                return Err(Rejection::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "plugin_failed",
                    "a plugin failed",
                ));
            }
        }
    }
    match denial {
        Some(reason) if allowed.is_empty() => {
            Err(Rejection::new(StatusCode::FORBIDDEN, "listener_denied", reason))
        }
        _ => Ok(allowed),
    }
}
