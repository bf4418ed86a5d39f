//! The runtime state of a listener's service: address, timeout, policies and connection pool.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Scheme;
use piko_net::tls::{ClientTlsConfig, LiveClientTls};
use piko_telemetry::access_log::{AccessLog, Side};
use piko_telemetry::traces::Traces;
use piko_wire::EndpointId;

use crate::client::connect::{Connector, InProcess};
use crate::client::error::FailureLog;
use crate::client::pool::Pool;
use crate::config::{
    Health, HttpAddr, HttpClientConfig, HttpScheme, Listener, Place, ProxyProtocol, ServiceAddr,
};
use crate::error::AgentError;
use crate::inspect::ring::Ring;
use crate::metrics::Metrics;
use crate::serve::basic_auth::BasicAuth;
use crate::serve::rewrite::RequestRewriter;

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
    pub(crate) target: Target,
    pub(crate) health: Option<Health>,
    /// The inspector's recordings, if enabled.
    pub(crate) inspect: Option<Arc<Ring>>,
}

/// The agent's services, by endpoint.
pub(crate) type Services = Arc<HashMap<String, Arc<Service>>>;

pub(crate) enum Target {
    Http(Arc<Pool>),
    Tcp(Place),
}

/// Builds the services of all listeners. Listeners with the same address and connection settings share a pool.
/// `threads` is the number of worker threads. `in_process` replaces the address of every HTTP listener.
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
            let rewriter = RequestRewriter {
                host: listener.host.clone(),
                addr: addr.authority(),
                prefix: addr.prefix.clone(),
                scheme: if addr.scheme == HttpScheme::Https { "https" } else { "http" },
                rewrite_responses: listener.rewrite_responses,
            };
            (Target::Http(pools.get(listener, addr)?), rewriter)
        }
    };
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
        target,
        health: listener.health.clone(),
        inspect: inspect.cloned(),
    })
}

/// The settings that distinguish pools. Excludes the path prefix, and TLS settings for plaintext services.
#[derive(PartialEq)]
struct PoolKey {
    addr: HttpAddr,
    tls: Option<ClientTlsConfig>,
    client: HttpClientConfig,
}

struct Pools {
    threads: usize,
    in_process: Option<InProcess>,
    pools: Vec<(PoolKey, Arc<Pool>)>,
}

impl Pools {
    fn get(&mut self, listener: &Listener, addr: &HttpAddr) -> Result<Arc<Pool>, AgentError> {
        let tls = (addr.scheme == HttpScheme::Https).then(|| listener.tls.clone());
        let addr = HttpAddr { prefix: String::new(), ..addr.clone() };
        let key = PoolKey { addr, tls, client: listener.http_client.clone() };
        if let Some((_, pool)) = self.pools.iter().find(|(known, _)| *known == key) {
            return Ok(pool.clone());
        }
        let pool = Arc::new(pool(&key, listener, self.threads, self.in_process.clone())?);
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
    let invalid = || AgentError::Service(listener.service.to_string());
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
