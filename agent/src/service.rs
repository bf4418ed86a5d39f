//! The runtime state of a listener's service: address, timeout, policies and connection pool.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU16;
use std::time::Duration;

use http::uri::{Authority, Scheme};
use piko_net::tls::{ClientTlsConfig, LiveClientTls};
use piko_telemetry::access_log::{AccessLog, Side};
use piko_telemetry::traces::Traces;
use piko_tunnel::control::ListenerPolicy;
use piko_wire::EndpointId;

use crate::client::connect::{Connector, InProcess};
use crate::client::error::{Failure, FailureLog};
use crate::client::pool::Pool;
use crate::config::{
    Health, HttpAddr, HttpClientConfig, HttpScheme, Listener, Place, ProxyProtocol, Route, ServiceAddr,
    policy_for_nodes,
};
use crate::error::AgentError;
use crate::inspect::ring::Ring;
use crate::metrics::Metrics;
use crate::serve::basic_auth::BasicAuth;
use crate::serve::rewrite::RequestRewriter;
use crate::serve::routes::{self, ServiceRoute};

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
    pub(crate) rewriter: RequestRewriter,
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
    pub(crate) target: Target,
    pub(crate) health: Option<Health>,
    /// The inspector's recordings, if enabled.
    pub(crate) inspect: Option<Arc<Ring>>,
}

impl Service {
    /// The route for a path: see [`routes::select`].
    pub(crate) fn route(&self, path: &str) -> Result<Option<&ServiceRoute>, Failure> {
        routes::select(&self.routes, path)
    }

    /// The connection pools of the listener and its routes.
    pub(crate) fn pools(&self) -> impl Iterator<Item = &Arc<Pool>> {
        let own = match &self.target {
            Target::Http(pool) => Some(pool),
            Target::Tcp(_) => None,
        };
        own.into_iter().chain(self.routes.iter().map(|route| &route.pool))
    }
}

/// The agent's services, by endpoint.
pub(crate) type Services = Arc<HashMap<String, Arc<Service>>>;

pub(crate) enum Target {
    Http(Arc<Pool>),
    Tcp(Place),
}

/// Builds the services of all listeners. Listeners with the same address and connection settings share a pool.
/// `threads` is the number of worker threads. `in_process` replaces the address of every HTTP listener,
/// but not those of its routes.
pub(crate) fn all(
    listeners: &[Listener],
    shared: (&Arc<Metrics>, &Traces, Option<&Arc<Ring>>),
    threads: usize,
    in_process: Option<InProcess>,
) -> Result<Vec<Arc<Service>>, AgentError> {
    let mut pools = Pools { threads, in_process, pools: Vec::new() };
    listeners.iter().map(|listener| service(listener, &mut pools, shared).map(Arc::new)).collect()
}

fn service(
    listener: &Listener,
    pools: &mut Pools,
    (metrics, traces, inspect): (&Arc<Metrics>, &Traces, Option<&Arc<Ring>>),
) -> Result<Service, AgentError> {
    let (target, rewriter) = match &listener.service {
        ServiceAddr::Tcp(place) => (Target::Tcp(place.clone()), RequestRewriter::default()),
        ServiceAddr::Http(addr) => {
            let in_process = pools.in_process.is_some();
            (
                Target::Http(pools.get(listener, addr, in_process)?),
                rewriter(listener, addr, listener.host.clone()),
            )
        }
    };
    let routes = listener.routes.iter().map(|route| service_route(listener, route, pools));
    let routes = routes.collect::<Result<Vec<_>, _>>()?;
    Ok(Service {
        endpoint: listener.endpoint.clone(),
        addr: listener.service.to_string(),
        proxy_protocol: listener.proxy_protocol,
        timeout: listener.timeout.limit(),
        access_log: AccessLog::new(&listener.access_log, Side::Agent),
        traces: traces.clone(),
        metrics: metrics.clone(),
        failure_log: FailureLog::default(),
        rewriter,
        upgrades: listener.upgrades.clone(),
        basic_auth: listener.basic_auth.as_ref().map(|basic_auth| BasicAuth::new(basic_auth.expose())),
        policy: policy_for_nodes(&listener.allow_ips, &listener.logins).map(Box::new),
        priority: listener.priority,
        udp: listener.udp,
        hosts: listener.hosts.clone(),
        remote_port: listener.remote_port,
        granted_port: AtomicU16::new(0),
        routes,
        target,
        health: listener.health.clone(),
        inspect: inspect.cloned(),
    })
}

fn service_route(listener: &Listener, route: &Route, pools: &mut Pools) -> Result<ServiceRoute, AgentError> {
    let stripped = if route.strip_prefix { route.path.clone() } else { String::new() };
    Ok(ServiceRoute {
        path: route.path.clone(),
        addr: ServiceAddr::Http(route.service.clone()).to_string(),
        rewriter: RequestRewriter { stripped, ..rewriter(listener, &route.service, route.host.clone()) },
        pool: pools.get(listener, &route.service, false)?,
    })
}

fn rewriter(listener: &Listener, addr: &HttpAddr, host: Option<Authority>) -> RequestRewriter {
    RequestRewriter {
        host,
        addr: addr.authority(),
        prefix: addr.prefix.clone(),
        stripped: String::new(),
        scheme: if addr.scheme == HttpScheme::Https { "https" } else { "http" },
        rewrite_responses: listener.rewrite_responses,
    }
}

/// The settings that distinguish pools. Excludes the path prefix, and TLS settings for plaintext services.
#[derive(PartialEq)]
struct PoolKey {
    addr: HttpAddr,
    tls: Option<ClientTlsConfig>,
    client: HttpClientConfig,
    in_process: bool,
}

struct Pools {
    threads: usize,
    in_process: Option<InProcess>,
    pools: Vec<(PoolKey, Arc<Pool>)>,
}

impl Pools {
    fn get(
        &mut self,
        listener: &Listener,
        addr: &HttpAddr,
        in_process: bool,
    ) -> Result<Arc<Pool>, AgentError> {
        let tls = (addr.scheme == HttpScheme::Https).then(|| listener.tls.clone());
        let addr = HttpAddr { prefix: String::new(), ..addr.clone() };
        let key = PoolKey { addr, tls, client: listener.http_client.clone(), in_process };
        if let Some((_, pool)) = self.pools.iter().find(|(known, _)| *known == key) {
            return Ok(pool.clone());
        }
        let server = self.in_process.clone().filter(|_| in_process);
        let pool = Arc::new(pool(&key, listener, self.threads, server)?);
        self.pools.push((key, pool.clone()));
        Ok(pool)
    }
}

fn pool(
    key: &PoolKey,
    listener: &Listener,
    threads: usize,
    in_process: Option<InProcess>,
) -> Result<Pool, AgentError> {
    let invalid = || AgentError::Service(ServiceAddr::Http(key.addr.clone()).to_string());
    // Loading the system's root certificates is slow, so do it only for TLS services.
    let tls = key.tls.as_ref().map(LiveClientTls::load).transpose();
    let tls =
        tls.map_err(|source| AgentError::ServiceTls { endpoint: listener.endpoint.to_string(), source })?;
    let scheme = if tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
    let authority = key.addr.authority().ok_or_else(invalid)?;
    let connector = match in_process {
        Some(server) => Connector::in_process(server),
        None => Connector::new(&key.addr, tls, &key.client).ok_or_else(invalid)?,
    };
    let idle = (key.client.idle_conn_timeout.limit(), key.client.max_idle());
    Ok(Pool::new((scheme, authority), connector, idle, threads))
}
