//! State shared by a node's ports, and the functions that start each port.

use std::net::TcpListener;
use std::sync::Arc;

use bytes::Bytes;
use http::{Method, Response};
use http_body_util::Full;
use piko_net::Port;
use piko_telemetry::traces::Traces;
use piko_tunnel::Settings;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admin::{self, Explainer};
use crate::cluster::Table;
use crate::cluster::trust::LinkAuth;
use crate::config::Config;
use crate::events::{EndpointWatcher, Events, Handover};
use crate::ingress::{ClientDescriptors, Proxy, ProxyParts};
use crate::metrics::Metrics;
use crate::peer::query::QueryHandler;
use crate::peer::{self, Connector, Dialer, LastHop, PeerCas, PeerParts, PeerPort};
use crate::plugins::Plugins;
use crate::proxy::worker;
use crate::replicated::reservations::Reservations;
use crate::replicated::revocation::Revocations;
use crate::route::roster::Rosters;
use crate::route::target::Targets;
use crate::route::{Links, Registry, Router};
use crate::runtime::phase::Phase;
use crate::runtime::tasks::Tasks;
use crate::runtime::tls::{Acceptor, NodeTls};
use crate::runtime::watchdog::{Heartbeat, Watchdog};
use crate::runtime::workers::Workers;
use crate::snapshot::Current;
use crate::upstream::{
    Tunnels, UpstreamOptions, UpstreamParts, UpstreamPort, replaced, serve_relayed, siblings,
};

/// The router and its sources of upstreams.
pub(super) struct Routing {
    pub(super) table: Arc<Table>,
    targets: Arc<Targets>,
    pub(super) registry: Arc<Registry>,
    pub(super) links: Arc<Links>,
    pub(super) router: Arc<Router>,
}

impl Routing {
    pub(super) fn new(config: &Config, table: Arc<Table>, metrics: &Metrics) -> Routing {
        let targets = Arc::new(Targets::new(config.proxy.limits.on_tunnel()));
        let ejections = metrics.upstream.ejections.clone();
        let registry = Registry::new(table.clone(), (&config.health).into(), ejections);
        let links = Links::new(table.clone());
        let grace = config.proxy.endpoint_grace.into();
        let rosters = Rosters::new(crate::peer::roster::fetcher(links.clone()));
        let router = Arc::new(Router::new(registry.clone(), table.clone(), links.clone(), rosters, grace));
        if !config.proxy.tenants.is_empty() || !config.upstream.tenants.is_empty() {
            router.tenancy.enable();
        }
        Routing { table, targets, registry, links, router }
    }
}

/// State shared by a node's ports.
pub(super) struct Shared {
    pub(super) routing: Routing,
    pub(super) plugins: Arc<Plugins>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) snapshot: Current,
    /// Authenticates connections between nodes.
    pub(super) link_auth: LinkAuth,
    pub(super) peer_cas: PeerCas,
    pub(super) settings: Settings,
    pub(super) workers: Arc<Workers>,
    pub(super) traces: Traces,
    pub(super) events: Events,
    pub(super) reservations: Arc<Reservations>,
}

impl Shared {
    /// Spawns the background tasks: peer links, events, and the refresh of keys, certificates and plugins.
    pub(super) fn spawn_background(&self, tls: &NodeTls, dial: peer::Dial) -> Tasks {
        let background = Tasks::default();
        let stop = || background.stop.clone();
        let dialer = Arc::new(Dialer {
            links: self.routing.links.clone(),
            table: self.routing.table.clone(),
            targets: self.routing.targets.clone(),
            connector: Arc::new(Connector {
                dial,
                cas: self.peer_cas.clone(),
                settings: self.settings.clone(),
            }),
            workers: self.workers.clone(),
        });
        background.spawn(dialer.run(stop()));
        background.spawn(self.routing.registry.clone().run_timers(stop()));
        background.spawn(self.plugins.clone().watch(stop()));
        let table = self.routing.table.clone();
        let links = self.routing.links.clone();
        background.spawn(EndpointWatcher::new(table, links, self.events.clone()).run(stop()));

        let guards = &self.snapshot.load().guards;
        for (_, certificate) in tls.certificates() {
            background.spawn(certificate.watch(stop(), guards.rechecks.trigger()));
        }
        if let Some(roots) = tls.peer_roots.clone() {
            background.spawn(roots.watch(stop(), guards.rechecks.trigger()));
        }
        for keys in guards.key_sets() {
            background.refresh_keys(keys, &guards.rechecks);
        }
        background
    }

    /// Starts the watchdog for the worker and gossip threads.
    pub(super) fn watchdog(&self, background: &Tasks, gossip: Arc<Heartbeat>) -> Arc<Watchdog> {
        let watchdog = Watchdog::new(self.workers.heartbeats().iter().cloned().chain([gossip]).collect());
        background.spawn_until_stopped(watchdog.clone().watch());
        watchdog
    }

    /// Builds the handler that explains how a request would be routed.
    pub(super) fn explainer(&self, phase: watch::Receiver<Phase>) -> Explainer {
        Explainer {
            snapshot: self.snapshot.clone(),
            router: self.routing.router.clone(),
            table: self.routing.table.clone(),
            phase,
        }
    }

    /// Starts the peer port, which also serves admin queries from other nodes.
    pub(super) fn peer(
        &self,
        listener: TcpListener,
        port: Port,
        state: Arc<admin::State>,
        handover: Handover,
    ) -> std::io::Result<PeerPort> {
        let tunnels = state.tunnels.clone();
        let query_handler: QueryHandler = Arc::new(move |method, path, query| {
            let state = state.clone();
            let handover = handover.clone();
            Box::pin(
                async move { handle_peer_query(&method, &path, query.as_deref(), &state, &handover).await },
            )
        });
        PeerPort::start(listener, port, self.peer_parts(tunnels, query_handler), self.workers.clone())
    }

    pub(super) fn peer_parts(&self, tunnels: Arc<Tunnels>, query_handler: QueryHandler) -> PeerParts {
        let snapshot = self.snapshot.clone();
        let current = self.snapshot.clone();
        PeerParts {
            resume_handler: Arc::new(move |incoming| {
                Box::pin(serve_relayed(incoming, tunnels.clone(), current.clone()))
            }),
            last_hop: Arc::new(move || {
                let snapshot = snapshot.load();
                LastHop {
                    policies: snapshot.policies.clone(),
                    trusted_proxies: snapshot.trusted_proxies.clone(),
                    remote_claims: snapshot.reservations.load().remote.clone(),
                    timeout: snapshot.config.proxy.timeout,
                }
            }),
            router: self.routing.router.clone(),
            traces: self.traces.clone(),
            query_handler,
            link_auth: self.link_auth.clone(),
            cas: self.peer_cas.clone(),
            settings: self.settings.clone(),
        }
    }

    /// Sets up the upstream port, which accepts agents once it is given a listener.
    pub(super) fn upstream(&self, port: Port, options: UpstreamOptions) -> UpstreamPort {
        let parts = UpstreamParts {
            router: self.routing.router.clone(),
            registry: self.routing.registry.clone(),
            table: self.routing.table.clone(),
            links: self.routing.links.clone(),
            targets: self.routing.targets.clone(),
            snapshot: self.snapshot.clone(),
            events: self.events.clone(),
            metrics: self.metrics.clone(),
        };
        UpstreamPort::start(port, options, parts)
    }

    /// Sets up the proxy port, which accepts clients once it is given a listener.
    pub(super) fn proxy(
        &self,
        port: ClientDescriptors,
        revocations: Arc<Revocations>,
        tls: &NodeTls,
        upstream: &UpstreamPort,
        phase: watch::Receiver<Phase>,
    ) -> std::io::Result<Proxy> {
        let parts = ProxyParts {
            tls: Acceptor::http(tls.proxy.as_ref())?,
            raw_tls: Acceptor::new(tls.proxy.as_ref())?,
            reservations: self.reservations.clone(),
            agents: upstream.handoff(),
            parts: self.worker_parts(revocations, phase),
        };
        Proxy::start(port, parts, &self.workers)
    }

    pub(super) fn worker_parts(
        &self,
        revocations: Arc<Revocations>,
        phase: watch::Receiver<Phase>,
    ) -> worker::Parts {
        worker::Parts {
            snapshot: self.snapshot.clone(),
            router: self.routing.router.clone(),
            revocations,
            metrics: self.metrics.clone(),
            traces: self.traces.clone(),
            phase,
            streams: Arc::default(),
            close_websockets: CancellationToken::new(),
            abort_requests: CancellationToken::new(),
        }
    }
}

/// Offers another node's query to each component in turn. A query that none of them handles is for the admin API.
async fn handle_peer_query(
    method: &Method,
    path: &str,
    query: Option<&str>,
    state: &Arc<admin::State>,
    handover: &Handover,
) -> Response<Full<Bytes>> {
    if let Some(response) = peer::detour::respond(method, path, query, &state.links).await {
        return response;
    }
    if let Some(response) = state.revocations.handle_peer_request(method, path, query).await {
        return response;
    }
    if let Some(response) = state.proxy_certificates.handle_peer_request(method, path, query).await {
        return response;
    }
    let internal = peer::sync::respond(method, path, query, &state.table)
        .or_else(|| peer::goodbye::respond(method, path, query, &state.table))
        .or_else(|| replaced::handle_peer_request(method, path, query, &state.tunnels))
        .or_else(|| siblings::handle_peer_request(method, path, query, &state.registry))
        .or_else(|| peer::refresh::respond(method, path, query, &state.snapshot.load().policies))
        .or_else(|| handover.handle_peer_request(method, path, query))
        .or_else(|| state.reservations.handle_notification_or_pull(method, path, query))
        .or_else(|| state.successions.handle_notification_or_pull(method, path, query));
    match internal {
        Some(response) => response,
        None => admin::handle_peer_request(method, path, query, state).await,
    }
}
