//! The runtime state of a listener's service: address, timeout, policies and connection pool.

use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, Method};
use parking_lot::RwLock;
use piko_service::client::error::AgentFailure;
use piko_service::client::header_case::HeaderCase;
use piko_service::client::pool::Pool;
use piko_service::client::request::ServiceRequest;
use piko_telemetry::access_log::AccessLog;
use piko_telemetry::traces::Traces;
use piko_tunnel::control::ListenerPolicy;
use piko_wire::EndpointId;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::basic_auth::BasicAuth;
use super::path_backend;
use super::rewrite::{RequestRewriter, ResponseRewriter};
use super::routes::{self, ServiceRoute};
use super::target::Target;
use crate::config::claim::HostOwners;
use crate::config::{Health, HostRule, ProxyProtocol, Rules};
use crate::drain::{Drain, Scope};
use crate::failure_log::FailureLog;
use crate::metrics::{Metrics, RequestCount};
use crate::recording::ring::Ring;

pub(crate) type PathBackend = path_backend::PathBackend<Service>;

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
    /// The rules for the host and path of a request. `None` leaves requests as they are.
    pub(crate) rewriter: Option<RequestRewriter>,
    pub(crate) header_case: HeaderCase,
    /// The protocols that clients may upgrade to.
    pub(crate) upgrades: Vec<String>,
    /// The credentials that clients must send, if any.
    pub(crate) basic_auth: Option<BasicAuth>,
    /// The rules that a node must confirm before it may send requests.
    pub(crate) policy: Option<Box<ListenerPolicy>>,
    pub(crate) priority: u8,
    /// Whether `target` receives datagrams rather than TCP connections.
    pub(crate) udp: bool,
    /// The host names to claim.
    pub(crate) hosts: Vec<String>,
    /// The public port to request, where 0 stands for any.
    pub(crate) remote_port: Option<u16>,
    /// The public port that a node last granted, or 0. Later tunnels ask for the same one.
    pub(crate) granted_port: AtomicU16,
    /// The paths that go to other services than `target`.
    pub(crate) routes: Vec<ServiceRoute>,
    pub(crate) host_rule: HostRule,
    /// The path rules of a discovered listener. If there are any, nothing goes to `target`.
    pub(crate) rules: Option<Rules<Arc<PathBackend>>>,
    pub(crate) target: Target,
    /// Whether the listener only holds on to its names, and refuses every stream.
    pub(crate) is_closed: bool,
    pub(crate) host_owners: HostOwners,
    pub(crate) health: Option<Health>,
    /// The inspector's recordings, if enabled.
    pub(crate) inspect: Option<Arc<Ring>>,
    /// Whether the listener was removed, although some tunnels may not have noticed yet.
    pub(crate) removed: AtomicBool,
    /// When another listener took the endpoint over.
    pub(crate) replaced_at: OnceLock<Instant>,
    pub(crate) drain: Drain,
    /// The service that takes the streams in place of this one, under the same registration.
    pub(crate) revision: OnceLock<RwLock<Arc<Service>>>,
    /// The signal that `revision` has changed.
    pub(crate) revised: Notify,
}

impl Service {
    /// Returns the latest revision, or this service if it has none.
    pub(crate) fn current(self: &Arc<Service>) -> Arc<Service> {
        self.revision.get().map_or_else(|| self.clone(), |latest| latest.read().clone())
    }

    /// Whether `next` differs in nothing that the nodes know.
    pub(crate) fn has_same_registration(&self, next: &Service) -> bool {
        let [own, next] = [self, next].map(|one| {
            let guards = (&one.policy, one.basic_auth.is_some());
            (one.target.protocol(), one.udp, one.priority, &one.hosts, one.remote_port, guards, &one.health)
        });
        own == next
    }

    /// Sends new streams to `next`. Those in flight finish where they are.
    pub(crate) fn revise(&self, next: Service) {
        let next = Arc::new(next);
        *self.revision.get_or_init(|| RwLock::new(next.clone())).write() = next.clone();
        self.revised.notify_one();
    }

    /// Returns the backends of the path rules.
    pub(crate) fn backends(&self) -> impl Iterator<Item = &Arc<PathBackend>> {
        self.rules.iter().flat_map(Rules::backends)
    }

    /// Returns the addresses that the listener reaches.
    pub(crate) fn scope(&self) -> Scope {
        match self.rules {
            Some(_) => Scope::Addrs(self.backends().map(|backend| backend.service.addr.clone()).collect()),
            None => self.target.scope(&self.addr, &self.routes),
        }
    }

    /// Whether the listener takes no new streams, whatever a node sends.
    pub(crate) fn is_gone(&self) -> bool {
        self.removed.load(Relaxed) || self.replaced_at.get().is_some_and(|at| at.elapsed() > MAX_OVERLAP)
    }

    /// Takes over the public port and the open connections of the endpoint's previous listener.
    pub(crate) fn succeed(&mut self, previous: &Arc<Service>) {
        if (self.remote_port, self.udp) == (previous.remote_port, previous.udp) {
            self.granted_port.store(previous.granted_port.load(Relaxed), Relaxed);
        }
        self.drain = previous.drain.clone();
        self.drain.set_scope(self.scope());

        // A backend whose configuration is unchanged keeps its connections.
        let previous = previous.current();
        let rules = self.rules.iter_mut().flat_map(|rules| &mut rules.0);
        for backend in rules.filter_map(|rule| rule.backend.as_mut()) {
            if let Some(same) = previous.backends().find(|old| old.config == backend.config) {
                *backend = same.clone();
            }
        }
    }

    /// Counts a request as in flight until the result is finished or dropped.
    pub(crate) fn count(&self, method: &Method) -> RequestCount<'_> {
        self.metrics.begin(self.endpoint.as_str(), method)
    }

    /// Returns the endpoint's URL as clients write it. For a listener with destinations, they name the port in the
    /// host.
    pub(crate) fn client_url(&self, url: &str) -> String {
        match self.target {
            Target::HttpPorts(_) => url.replacen("://", "://PORT--", 1),
            _ => url.to_owned(),
        }
    }

    /// Whether the service gets the client's `Host`.
    pub(crate) fn keeps_host(&self) -> bool {
        self.rewriter.as_ref().is_none_or(|rewriter| rewriter.host.is_none())
    }

    /// Logs a failure of the service at `addr`; see [`FailureLog`].
    pub(crate) fn log_failure(&self, failure: AgentFailure, addr: &str) {
        self.failure_log.log(failure.row(), &self.endpoint, addr);
    }

    /// Checks and removes a request's credentials, if the listener requires any. Returns whether the request may pass.
    pub(crate) fn authorize(&self, headers: &mut HeaderMap) -> bool {
        match &self.basic_auth {
            Some(auth) => auth.authorize(headers),
            None => true,
        }
    }

    /// Checks a request's host, and returns its backend if the listener has rules.
    pub(crate) fn backend(&self, request: &ServiceRequest) -> Result<Option<&PathBackend>, AgentFailure> {
        if self.host_rule != HostRule::Any
            && !self.host_rule.matches(
                self.endpoint.as_str(),
                &self.hosts,
                request.host().unwrap_or_default(),
            )
        {
            return Err(AgentFailure::NoMatchingRule);
        }
        if self.host_owners.is_foreign(|| request.host()) {
            return Err(AgentFailure::NoBackend);
        }
        self.rules.as_ref().map(|rules| rules.select(request.path.path()).map(Arc::as_ref)).transpose()
    }

    /// Returns the route for a request, as [`routes::select`] does. Fails if the listener is closed.
    pub(crate) fn route(&self, request: &ServiceRequest) -> Result<Option<&ServiceRoute>, AgentFailure> {
        if self.is_closed {
            Err(AgentFailure::NoBackend)
        } else {
            routes::select(&self.routes, request.path.path())
        }
    }

    /// Rewrites a request for the service of `route`, or else of `pool`.
    pub(crate) fn rewrite(
        &self,
        request: &mut ServiceRequest,
        route: Option<&ServiceRoute>,
        pool: Option<&Pool>,
    ) -> Result<Option<Box<ResponseRewriter>>, AgentFailure> {
        request.case = self.header_case;
        match (route.map(|route| &route.rewriter).or(self.rewriter.as_ref()), &self.target, pool) {
            (Some(rewriter), Target::HttpPorts(_) | Target::HttpReplicas(_), Some(pool)) => {
                rewriter.at(pool.authority()).apply(request)
            }
            (Some(rewriter), ..) => rewriter.apply(request),
            (None, ..) => Ok(None),
        }
    }

    /// Returns the connection pools of the listener and its routes.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let own = match &self.target {
            Target::Http(pool) => std::slice::from_ref(pool),
            Target::HttpReplicas(pools) => pools.all(),
            _ => &[],
        };
        own.iter().chain(self.routes.iter().map(|route| &route.pool))
    }
}
