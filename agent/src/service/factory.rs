//! Construction of services from validated listeners.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::uri::{Authority, Scheme};
use piko_net::tls::{ClientTlsConfig, LiveClientTls};
use piko_service::client::connect::Connect;
use piko_service::client::destinations::Destinations;
use piko_service::client::pool::Pool;
use piko_service::client::replicas::Replica;
use piko_telemetry::access_log::{AccessLog, Side};
use piko_telemetry::traces::Traces;
use piko_tunnel::io::BoxIo;
use piko_units::Invalid;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::{Notify, mpsc};

use super::aging_pool::AgingPool;
use super::basic_auth::BasicAuth;
use super::port_pools::PortPools;
use super::rewrite::RequestRewriter;
use super::round_robin::RoundRobin;
use super::routes::ServiceRoute;
use super::state::{IN_PROCESS, PathBackend, Service};
use super::target::Target;
use crate::config::{
    Address, HttpAddr, HttpClientConfig, HttpScheme, Listener, ResolvedListener, Route, Rules, ServiceAddr,
    policy_for_nodes,
};
use crate::drain::{Drain, Scope};
use crate::error::AgentError;
use crate::failure_log::FailureLog;
use crate::local::IN_PROCESS_BUFFER;
use crate::metrics::Metrics;
use crate::recording::ring::Ring;

/// Builds services, with the state that all of an agent's services share.
#[derive(Clone)]
pub(crate) struct ServiceFactory {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) ring: Option<Arc<Ring>>,
    /// The number of worker threads.
    pub(crate) threads: usize,
    pub(crate) server: Option<InProcess>,
    /// The inspector's address, which is never a destination.
    pub(crate) inspector: Option<SocketAddr>,
    /// How long connections may outlive their address in the configuration.
    pub(crate) grace: Duration,
}

/// The accept queue of an HTTP/1.1 server in this process.
#[derive(Clone)]
pub(crate) enum InProcess {
    /// For every HTTP listener, in place of its address.
    Http(mpsc::Sender<DuplexStream>),
    /// For the listeners of a directory. Each connection comes with that directory.
    Files(mpsc::Sender<(PathBuf, DuplexStream)>),
}

fn connect_to<T: Send + 'static>(
    server: mpsc::Sender<T>,
    accepted: impl Fn(DuplexStream) -> T + Send + Sync + 'static,
) -> Connect {
    Arc::new(move || {
        let (near, far) = duplex(IN_PROCESS_BUFFER);
        let server = server.clone();
        let far = accepted(far);
        Box::pin(async move {
            server.send(far).await.map_err(|_| std::io::ErrorKind::ConnectionRefused)?;
            Ok(Box::new(near) as BoxIo)
        })
    })
}

impl ServiceFactory {
    /// Builds the services of all listeners. Those with the same address and connection settings share a pool.
    pub(crate) fn all(&self, listeners: &[ResolvedListener]) -> Result<Vec<Service>, AgentError> {
        let mut pools = Pools { threads: self.threads, pools: Vec::new() };
        listeners.iter().map(|listener| self.build(listener, None, &mut pools)).collect()
    }

    /// The connections to a server in this process, if the listener has one.
    fn in_process(&self, listener: &Listener) -> Result<Option<Target>, AgentError> {
        let connect = match (&self.server, listener.directory()) {
            (Some(InProcess::Http(server)), _) if matches!(listener.service, ServiceAddr::Http(_)) => {
                connect_to(server.clone(), |stream| stream)
            }
            (Some(InProcess::Files(server)), Some(root)) => {
                let root = root.to_owned();
                connect_to(server.clone(), move |stream| (root.clone(), stream))
            }
            (_, Some(_)) => {
                let message = format!("{}: only `piko agent` serves a directory", listener.endpoint);
                return Err(AgentError::Config(Invalid::new("listeners", message)));
            }
            (_, None) => return Ok(None),
        };
        let pool = Pool::custom(connect, listener.http_client.idle_limits(), self.threads);
        Ok(Some(Target::Http(Arc::new(pool))))
    }

    /// The target of a listener whose clients name the address.
    fn destinations(&self, listener: &ResolvedListener) -> Option<Target> {
        let destinations = Arc::new(Destinations::new(listener.allowed.clone()?, self.inspector));
        Some(match listener.service {
            ServiceAddr::Tcp(_) => Target::TcpDestinations(destinations),
            ServiceAddr::Http(_) => Target::HttpPorts(Arc::new(PortPools::new(
                destinations,
                listener.http_client.clone(),
                self.threads,
            ))),
        })
    }

    /// The target of a listener with replicas.
    fn replicas(&self, listener: &ResolvedListener) -> Result<Option<Target>, AgentError> {
        let replicas = Replica::all(&listener.replicas);
        let address = |replica: &Replica| Address::from(replica.addr());
        Ok(match &listener.service {
            ServiceAddr::Tcp(_) if listener.udp => {
                RoundRobin::new(replicas.iter().map(address).collect()).map(Target::UdpReplicas)
            }
            ServiceAddr::Tcp(_) => RoundRobin::new(replicas).map(Target::TcpReplicas),
            ServiceAddr::Http(addr) if listener.is_virtual => {
                let key = PoolKey::new(listener, addr);
                let listener = Listener::clone(listener);
                let threads = self.threads;
                pool(&key, &listener, None, threads)?;
                let create = move || {
                    pool(&key, &listener, None, threads)
                        .expect("it succeeded before, and labels name no files")
                };
                Some(Target::HttpVirtual(Arc::new(AgingPool::new(create))))
            }
            ServiceAddr::Http(addr) => {
                let pools = replicas.into_iter().map(|replica| {
                    let key = PoolKey::new(listener, &HttpAddr { place: address(&replica), ..addr.clone() });
                    pool(&key, listener, Some(replica), self.threads).map(Arc::new)
                });
                RoundRobin::new(pools.collect::<Result<_, _>>()?).map(Target::HttpReplicas)
            }
        })
    }

    /// Builds the service of one listener. `target` replaces its address.
    pub(crate) fn one(
        &self,
        listener: &ResolvedListener,
        target: Option<Target>,
    ) -> Result<Service, AgentError> {
        self.build(listener, target, &mut Pools { threads: self.threads, pools: Vec::new() })
    }

    fn build(
        &self,
        listener: &ResolvedListener,
        target: Option<Target>,
        pools: &mut Pools,
    ) -> Result<Service, AgentError> {
        let target = if target.is_some() { target } else { self.in_process(listener)? };
        let addr: String = if target.is_some() { IN_PROCESS.into() } else { listener.shown_addr() };
        let target = target.or_else(|| self.destinations(listener)).or(self.replicas(listener)?);
        let (target, rewriter) = match &listener.service {
            ServiceAddr::Tcp(address) => (target.unwrap_or_else(|| Target::Tcp(address.clone())), None),
            ServiceAddr::Http(addr) => (
                target.map_or_else(|| pools.get(listener, addr).map(Target::Http), Ok)?,
                Some(rewriter(listener, addr, listener.host.clone())),
            ),
        };
        let routes = listener.routes.iter().map(|route| service_route(listener, route, pools));
        let routes: Vec<_> = routes.collect::<Result<_, _>>()?;
        let rules = listener.rules.as_ref().map(|rules| self.rules(rules)).transpose()?;
        let service = Service {
            drain: Drain::new(Scope::Replicas, self.grace),
            endpoint: listener.endpoint.clone(),
            addr,
            proxy_protocol: listener.proxy_protocol,
            timeout: listener.timeout.limit(),
            access_log: AccessLog::new(&listener.access_log, Side::Agent),
            traces: self.traces.clone(),
            metrics: self.metrics.clone(),
            failure_log: FailureLog::default(),
            rewriter,
            header_case: listener.header_case,
            upgrades: listener.upgrades.clone(),
            basic_auth: listener.basic_auth.as_ref().map(|basic_auth| BasicAuth::new(basic_auth.expose())),
            policy: policy_for_nodes(&listener.allow_ips, &listener.logins, listener.allowed.is_some())
                .map(Box::new),
            priority: listener.registered_priority(),
            udp: listener.udp,
            hosts: listener.hosts.clone(),
            remote_port: listener.remote_port,
            routes,
            host_rule: listener.host_rule.clone(),
            rules,
            health: listener.health.clone(),
            is_closed: !listener.is_serving(),
            host_owners: listener.host_owners.clone(),
            inspect: self.ring.clone(),
            target,
            granted_port: AtomicU16::new(0),
            removed: AtomicBool::new(false),
            replaced_at: OnceLock::new(),
            revision: OnceLock::new(),
            revised: Notify::new(),
        };
        service.drain.set_scope(service.scope());
        Ok(service)
    }

    /// What the registry holds for a listener that gets revisions. It has no connections, which would outlive them.
    pub(crate) fn registration(&self, listener: &ResolvedListener, first: Service) -> Service {
        let Ok(mut registered) = self.one(&ResolvedListener { rules: None, ..listener.clone() }, None) else {
            return first;
        };
        registered.drain = first.drain.clone();
        *registered.granted_port.get_mut() = first.granted_port.load(Relaxed);
        registered.revise(first);
        registered
    }

    /// Paths with equal backends share one.
    fn rules(&self, rules: &Rules<Arc<ResolvedListener>>) -> Result<Rules<Arc<PathBackend>>, AgentError> {
        let mut built: Vec<Arc<PathBackend>> = Vec::new();
        Rules::new(&rules.0, |config| {
            if let Some(same) = built.iter().find(|backend| backend.config == *config) {
                return Ok(same.clone());
            }
            // Its name in the drain's scope must not depend on the replicas.
            let service = Service { addr: config.service.to_string(), ..self.one(config, None)? };
            let backend = Arc::new(PathBackend::new(config.clone(), service));
            built.push(backend.clone());
            Ok(backend)
        })
    }
}

fn service_route(listener: &Listener, route: &Route, pools: &mut Pools) -> Result<ServiceRoute, AgentError> {
    let stripped = if route.strip_prefix { route.path.clone() } else { String::new() };
    Ok(ServiceRoute {
        path: route.path.clone(),
        addr: ServiceAddr::Http(route.service.clone()).to_string(),
        rewriter: RequestRewriter { stripped, ..rewriter(listener, &route.service, route.host.clone()) },
        pool: pools.get(listener, &route.service)?,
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
}

impl PoolKey {
    fn new(listener: &Listener, addr: &HttpAddr) -> PoolKey {
        let tls = (addr.scheme == HttpScheme::Https).then(|| listener.tls.clone());
        let addr = HttpAddr { prefix: String::new(), ..addr.clone() };
        PoolKey { addr, tls, client: listener.http_client.clone() }
    }
}

struct Pools {
    threads: usize,
    pools: Vec<(PoolKey, Arc<Pool>)>,
}

impl Pools {
    fn get(&mut self, listener: &Listener, addr: &HttpAddr) -> Result<Arc<Pool>, AgentError> {
        let key = PoolKey::new(listener, addr);
        if let Some((_, pool)) = self.pools.iter().find(|(known, _)| *known == key) {
            return Ok(pool.clone());
        }
        let pool = Arc::new(pool(&key, listener, None, self.threads)?);
        self.pools.push((key, pool.clone()));
        Ok(pool)
    }
}

fn pool(
    key: &PoolKey,
    listener: &Listener,
    replica: Option<Replica>,
    threads: usize,
) -> Result<Pool, AgentError> {
    let invalid = || AgentError::Service(ServiceAddr::Http(key.addr.clone()).to_string());
    // Loading the system's root certificates is slow, so do it only for TLS services.
    let tls = key.tls.as_ref().map(LiveClientTls::load).transpose();
    let tls =
        tls.map_err(|source| AgentError::ServiceTls { endpoint: listener.endpoint.to_string(), source })?;
    let scheme = if tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
    let authority = key.addr.authority().ok_or_else(invalid)?;
    let mut connector = key.client.connector(&key.addr, tls).ok_or_else(invalid)?;
    if let Some(replica) = replica {
        connector = connector.with_replica(replica);
    }
    Ok(Pool::new((scheme, authority), connector, key.client.idle_limits(), threads))
}
