//! The runtime state of a listener's service: address, timeout, policies and connection pool.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::Method;
use piko_service::client::connect::ConnectFor;
use piko_service::client::destinations::Destinations;
use piko_service::client::error::Failure;
use piko_service::client::pool::Pool;
use piko_service::client::replicas::Replica;
use piko_service::client::request::ServiceRequest;
use piko_telemetry::access_log::AccessLog;
use piko_telemetry::traces::Traces;
use piko_tunnel::control::ListenerPolicy;
use piko_wire::{DestinationAddr, EndpointId, Protocol};
use tokio::time::Instant;

use crate::config::{Address, Health, ProxyProtocol, Rules};
use crate::drain::{Drain, Scope};
use crate::failure_log::FailureLog;
use crate::inspect::ring::Ring;
use crate::local::client_pools::ClientPools;
use crate::local::handler::Handler;
use crate::metrics::{Metrics, RequestCount};
use crate::serve::basic_auth::BasicAuth;
use crate::serve::port_pools::PortPools;
use crate::serve::rewrite::{RequestRewriter, ResponseRewriter};
use crate::serve::round_robin::RoundRobin;
use crate::serve::routes::{self, ServiceRoute};

/// The address in logs of a service in this process.
pub(crate) const IN_PROCESS: &str = "in-process";

/// How long a replaced listener serves the streams that a node has admitted under its policy.
pub(crate) const MAX_OVERLAP: Duration = Duration::from_secs(10);

/// The destination of one listener's streams.
pub(crate) struct Service {
    pub(crate) endpoint: EndpointId,
    /// The address as configured, for logs.
    pub(crate) addr: String,
    /// The PROXY protocol version sent to a TCP service.
    pub(crate) proxy_protocol: Option<ProxyProtocol>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) access_log: AccessLog,
    pub(crate) traces: Traces,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) failure_log: FailureLog,
    /// `None` leaves requests as they are.
    pub(crate) rewriter: Option<RequestRewriter>,
    /// The protocols that clients may upgrade to.
    pub(crate) upgrades: Vec<String>,
    /// Required credentials, if any.
    pub(crate) basic_auth: Option<BasicAuth>,
    /// The rules that a node must confirm before it may send requests.
    pub(crate) policy: Option<Box<ListenerPolicy>>,
    pub(crate) priority: u8,
    /// `target` receives datagrams.
    pub(crate) udp: bool,
    /// The host names to claim.
    pub(crate) hosts: Vec<String>,
    /// The public port to request; 0 for any.
    pub(crate) remote_port: Option<u16>,
    /// The public port that a node last granted, or 0. Later tunnels ask for the same one.
    pub(crate) granted_port: AtomicU16,
    /// Paths that go to other services than `target`.
    pub(crate) routes: Vec<ServiceRoute>,
    /// If set, they select among `routes`.
    pub(crate) rules: Option<Arc<Rules>>,
    pub(crate) target: Target,
    pub(crate) health: Option<Health>,
    /// The inspector's recordings, if enabled.
    pub(crate) inspect: Option<Arc<Ring>>,
    /// The listener was removed, although some tunnels may not have noticed yet.
    pub(crate) removed: AtomicBool,
    /// When another listener took the endpoint over.
    pub(crate) replaced_at: OnceLock<Instant>,
    pub(crate) drain: Drain,
}

impl Service {
    /// Whether it takes no new streams, whatever a node sends.
    pub(crate) fn is_gone(&self) -> bool {
        self.removed.load(Relaxed) || self.replaced_at.get().is_some_and(|at| at.elapsed() > MAX_OVERLAP)
    }

    /// Takes over the public port and the open connections of the endpoint's previous listener.
    pub(crate) fn succeed(&mut self, previous: &Service) {
        if (self.remote_port, self.udp) == (previous.remote_port, previous.udp) {
            self.granted_port.store(previous.granted_port.load(Relaxed), Relaxed);
        }
        self.drain = previous.drain.clone();
        self.drain.set_scope(self.target.scope(&self.addr, &self.routes));
    }

    /// Counts a request as in flight until the result is finished or dropped.
    pub(crate) fn count(&self, method: &Method) -> RequestCount<'_> {
        self.metrics.begin(self.endpoint.as_str(), method)
    }

    /// Logs a failure of the service at `addr`; see [`FailureLog`].
    pub(crate) fn log_failure(&self, failure: Failure, addr: &str) {
        self.failure_log.log(failure, &self.endpoint, addr);
    }

    /// The route for a request: see [`routes::select`] and [`Rules::select`].
    pub(crate) fn route(&self, request: &ServiceRequest) -> Result<Option<&ServiceRoute>, Failure> {
        let path = request.path.path();
        match &self.rules {
            Some(rules) => rules.select(request.host(), path).map(|index| self.routes.get(index)),
            None => routes::select(&self.routes, path),
        }
    }

    /// Rewrites a request for the service of `route`, or else of `pool`.
    pub(crate) fn rewrite(
        &self,
        request: &mut ServiceRequest,
        route: Option<&ServiceRoute>,
        pool: Option<&Pool>,
    ) -> Result<Option<Box<ResponseRewriter>>, Failure> {
        match (route.map(|route| &route.rewriter).or(self.rewriter.as_ref()), &self.target, pool) {
            (Some(rewriter), Target::HttpPorts(_) | Target::HttpReplicas(_), Some(pool)) => {
                rewriter.at(pool.authority()).apply(request)
            }
            (Some(rewriter), ..) => rewriter.apply(request),
            (None, ..) => Ok(None),
        }
    }

    /// The connection pools of the listener and its routes.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let own = match &self.target {
            Target::Http(pool) => std::slice::from_ref(pool),
            Target::HttpReplicas(pools) => pools.all(),
            _ => &[],
        };
        own.iter().chain(self.routes.iter().map(|route| &route.pool))
    }
}

pub(crate) enum Target {
    Http(Arc<Pool>),
    Tcp(Address),
    /// Replicas, which take turns by request.
    HttpReplicas(RoundRobin<Arc<Pool>>),
    /// Replicas, which take turns by connection.
    TcpReplicas(RoundRobin<Replica>),
    /// Replicas, which take turns by flow.
    UdpReplicas(RoundRobin<Address>),
    /// The ports of one host, of which the client names one.
    HttpPorts(Arc<PortPools>),
    /// Addresses, of which the client names one.
    TcpDestinations(Arc<Destinations>),
    /// HTTP/1.1 connections that the embedding program accepts.
    HttpStreams(Arc<ClientPools>),
    /// Byte streams of a custom transport.
    TcpStreams(ConnectFor),
    /// A tower service of the embedding program.
    Handler(Handler),
}

impl Target {
    pub(crate) fn protocol(&self) -> Protocol {
        match self {
            Target::Http(_)
            | Target::HttpReplicas(_)
            | Target::HttpPorts(_)
            | Target::HttpStreams(_)
            | Target::Handler(_) => Protocol::Http,
            Target::Tcp(_)
            | Target::TcpReplicas(_)
            | Target::UdpReplicas(_)
            | Target::TcpDestinations(_)
            | Target::TcpStreams(_) => Protocol::Tcp,
        }
    }

    /// What a listener with this target, address and routes reaches.
    pub(crate) fn scope(&self, addr: &str, routes: &[ServiceRoute]) -> Scope {
        match self {
            Target::HttpPorts(ports) => Scope::Destinations(ports.destinations.list().clone()),
            Target::TcpDestinations(all) => Scope::Destinations(all.list().clone()),
            Target::HttpReplicas(_) | Target::TcpReplicas(_) => Scope::Replicas,
            Target::UdpReplicas(all) => Scope::Addrs(all.all().iter().map(Address::to_string).collect()),
            _ => {
                Scope::Addrs(routes.iter().map(|route| route.addr.clone()).chain([addr.to_owned()]).collect())
            }
        }
    }

    /// The pool that takes a recorded request to an HTTP service.
    pub(crate) fn pool(&self, request: &ServiceRequest) -> Option<Arc<Pool>> {
        let headers = &request.headers;
        match self {
            Target::HttpPorts(ports) => {
                ports.get(DestinationAddr::split_port_host(request.host()?)?.0.ok().as_ref()).ok()
            }
            Target::Http(pool) => Some(pool.clone()),
            Target::HttpReplicas(pools) => Some(pools.next().clone()),
            Target::HttpStreams(pools) => Some(pools.get(headers)),
            Target::Handler(handler) => Some(Arc::new(handler.over_http1(headers))),
            Target::Tcp(_)
            | Target::TcpReplicas(_)
            | Target::UdpReplicas(_)
            | Target::TcpDestinations(_)
            | Target::TcpStreams(_) => None,
        }
    }
}
