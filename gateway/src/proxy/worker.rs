//! One worker's instance of Pingora's proxy. It is derived from the current snapshot, so that threads do not contend on
//! reference counts or waiter lists.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use piko_net::ConnLimits;
use piko_net::tls::VerifiedClient;
use piko_policy::Simulation;
use piko_telemetry::access_log::{AccessLog, Side};
use piko_telemetry::traces::Traces;
use piko_tunnel::shutdown::StreamTracker;
use piko_wire::EndpointKey;
use pingora_core::apps::HttpServerOptions;
use pingora_core::server::configuration::ServerConf;
use pingora_proxy::HttpProxy;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::gateway::{Gateway, Timeouts};
use crate::metrics::Metrics;
use crate::replicated::revocation::Revocations;
use crate::route::{Router, StartupGrace, Tenancy};
use crate::runtime::phase::Phase;
use crate::runtime::recheck::Holder;
use crate::snapshot::{Current, Snapshot};
use crate::withdrawal::Credentials;

/// The node's components that requests use and that survive a reload.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) snapshot: Current,
    pub(crate) router: Arc<Router>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) phase: watch::Receiver<Phase>,
    /// The signal to close WebSockets, with a close frame where possible.
    pub(crate) close_websockets: CancellationToken,
    /// The signal to abort all remaining requests.
    pub(crate) abort_requests: CancellationToken,
    pub(crate) streams: Arc<StreamTracker>,
}

/// A worker's proxy, which is rebuilt on its first use after each reload.
pub(crate) struct WorkerProxy {
    parts: Parts,
    derived: ArcSwap<Serving>,
}

/// What a worker serves requests with, for one snapshot.
pub(crate) struct Serving {
    pub(crate) snapshot: Arc<Snapshot>,
    pub(crate) proxy: Arc<HttpProxy<Gateway>>,
    /// The maximum size of the request headers, in bytes.
    pub(crate) max_header_bytes: usize,
    /// The limits for newly accepted connections.
    pub(crate) connections: ConnLimits,
}

impl WorkerProxy {
    pub(crate) fn new(parts: Parts) -> WorkerProxy {
        WorkerProxy { derived: ArcSwap::from_pointee(Serving::new(&parts)), parts }
    }

    /// Returns the proxy for the node's current snapshot, and builds it if the snapshot has changed.
    pub(crate) fn load(&self) -> Guard<Arc<Serving>> {
        let derived = self.derived.load();
        if Arc::ptr_eq(&derived.snapshot, &self.parts.snapshot.load()) {
            return derived;
        }
        let serving = Arc::new(Serving::new(&self.parts));
        self.derived.store(serving.clone());
        Guard::from_inner(serving)
    }

    pub(crate) fn tenancy(&self) -> &Tenancy {
        &self.parts.router.tenancy
    }

    pub(crate) fn startup(&self) -> &StartupGrace {
        &self.parts.router.startup
    }

    /// Runs a connection until the CA of its client certificate is removed. That closes it, with all of its requests.
    pub(crate) async fn while_trusted(&self, client: VerifiedClient, connection: impl Future<Output = ()>) {
        let credentials = Credentials::new(Holder::Client, None, Some(&client));
        tokio::select! {
            biased;
            _ = credentials.withdrawn(&self.parts.snapshot, &self.parts.revocations) => {
                debug!("closing a client connection, because its CA was removed");
            }
            () = connection => {}
        }
    }

    /// Whether the current policies let this client open a flow to an endpoint's public port. Consumes no quota.
    pub(crate) fn allows_flow(&self, endpoint: &EndpointKey, client: IpAddr) -> bool {
        let snapshot = self.parts.snapshot.load();
        let hosts = snapshot.reservations.load();
        Simulation { set: &snapshot.policies, hosts: &**hosts, endpoints: &*self.parts.router }
            .allows_public(endpoint, client)
    }
}

impl Serving {
    #[cold]
    fn new(parts: &Parts) -> Serving {
        let snapshot = parts.snapshot.load_full();
        let config = &snapshot.config.proxy;
        let http = &config.http;
        let head = http.read_header_timeout.limit();
        let idle = http.idle_timeout.limit();
        let write = http.write_timeout.limit();
        let max_header_bytes = http.header_limit();

        let gateway = Gateway {
            router: parts.router.clone(),
            metrics: parts.metrics.clone(),
            snapshot: snapshot.clone(),
            current: parts.snapshot.clone(),
            revocations: parts.revocations.clone(),
            access_log: AccessLog::new(&config.access_log, Side::Node),
            traces: parts.traces.clone(),
            phase: parts.phase.clone(),
            close_websockets: parts.close_websockets.clone(),
            abort_requests: parts.abort_requests.child_token(),
            streams: parts.streams.clone(),
            timeouts: Timeouts { request_body: http.read_timeout.limit(), write },
            max_header_bytes,
            keep_alive: idle.is_some(),
        };

        let mut proxy = HttpProxy::new(gateway, Arc::new(ServerConf::default()));
        // Otherwise Pingora rejects CONNECT itself, with no error code, access log line or metrics.
        let mut options = HttpServerOptions::default();
        options.allow_connect_method_proxying = true;
        proxy.server_options = Some(options);

        let connections = ConnLimits {
            first_byte: None,
            // The header timeout, if set, also covers the TLS handshake.
            tls: head.unwrap_or(piko_net::tls::HANDSHAKE_TIMEOUT),
            head,
            idle,
            write,
            http: true,
        };
        Serving { snapshot, proxy: Arc::new(proxy), max_header_bytes, connections }
    }

    /// Whether connections from this peer must start with a PROXY protocol header.
    pub(crate) fn expects_proxy_header(&self, peer: IpAddr) -> bool {
        self.snapshot.config.proxy.proxy_protocol && self.snapshot.trusted_proxies.contains(peer)
    }
}
