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

/// The builder of services, with the state that all of an agent's services share.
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
    /// A server that every HTTP listener uses in place of its address.
    Http(mpsc::Sender<DuplexStream>),
    /// A server for the listeners of a directory. Each connection comes with that directory.
    Files(mpsc::Sender<(PathBuf, DuplexStream)>),
}

/// Returns a function that opens an in-memory connection, and sends its far end to `server`, wrapped by `accepted`.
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

    /// Returns the target of a listener whose server is in this process, or `None` for any other listener.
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

    /// Returns the target of a listener whose clients name the address, or `None` for any other listener.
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

    /// Returns the target of a listener with replicas, or `None` for any other listener.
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
                // A trial run reports any error here, since `create` cannot.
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

    /// Builds the service of one listener. `target`, if given, replaces the listener's address.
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
        let target = match (target, &listener.service) {
            (Some(target), _) => target,
            (None, ServiceAddr::Tcp(address)) => Target::Tcp(address.clone()),
            (None, ServiceAddr::Http(addr)) => Target::Http(pools.get(listener, addr)?),
        };

        let rewriter = match &listener.service {
            ServiceAddr::Tcp(_) => None,
            ServiceAddr::Http(addr) => Some(rewriter(listener, addr, listener.host.clone())),
        };
        let routes = listener.routes.iter().map(|route| service_route(listener, route, pools));
        let routes: Vec<_> = routes.collect::<Result<_, _>>()?;
        let rules = listener.rules.as_ref().map(|rules| self.rules(rules)).transpose()?;
        let service = Service {
            // The scope is set below, since it is derived from the finished service.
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

    /// Returns the service that the registry holds for a listener that gets revisions, with `first` as its first
    /// revision. That service has no connections of its own, since they would outlive the revisions.
    pub(crate) fn registration(&self, listener: &ResolvedListener, first: Service) -> Service {
        let Ok(mut registered) = self.one(&ResolvedListener { rules: None, ..listener.clone() }, None) else {
            return first;
        };
        registered.drain = first.drain.clone();
        *registered.granted_port.get_mut() = first.granted_port.load(Relaxed);
        registered.revise(first);
        registered
    }

    /// Builds the backends of a listener's path rules. Paths whose backends are configured alike share one.
    fn rules(&self, rules: &Rules<Arc<ResolvedListener>>) -> Result<Rules<Arc<PathBackend>>, AgentError> {
        let mut built: Vec<Arc<PathBackend>> = Vec::new();
        Rules::new(&rules.0, |config| {
            if let Some(same) = built.iter().find(|backend| backend.config == *config) {
                return Ok(same.clone());
            }
            // The backend's name in the drain's scope must not depend on the replicas.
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

/// The settings that distinguish pools. They include neither the path prefix nor the TLS settings of plaintext
/// services.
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

/// The pools that have been built so far, for listeners to share.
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

/// Builds a connection pool. It may read TLS files.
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
