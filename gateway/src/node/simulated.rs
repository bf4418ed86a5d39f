//! A simulated node for `tests/tunnels`. It runs the upstream port, the proxy lifecycle, routing and peer links on the
//! current runtime, over in-memory streams. It shuts down like a real node, but has no admin port and no memberlist.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{Request, StatusCode};
use parking_lot::Mutex;
use piko_auth::{Revocation, RevocationKind};
use piko_net::fd_limit::ClientShares;
use piko_net::limiter::Limiter;
use piko_net::{Counts, LimiterConfig, Port, Rejections};
use piko_policy::PolicyLoader;
use piko_store::StoreHandle;
use piko_telemetry::traces::Traces;
use piko_tunnel::Settings;
use piko_tunnel::io::BoxIo;
use pingora_core::apps::HttpServerApp as _;
use tokio_util::io::InspectReader;

use super::check::Loaded;
use super::compile::Compiler;
use super::error::StartError;
use super::membership;
use super::shared::{Routing, Shared};
use super::shutdown::{self, TrafficParts};
use super::sockets::LocalAddrs;
use crate::cluster::simulated::Members;
use crate::cluster::trust::{LinkAuth, Purpose};
use crate::cluster::{Caps, Table};
use crate::config::Config;
pub use crate::downstream::simulated::{Client, Received};
use crate::events::{Events, Handover, Spool};
use crate::ingress::{ClientDescriptors, Proxy, ProxyParts};
use crate::metrics::Metrics;
use crate::peer::query::QueryHandler;
use crate::peer::{self, PeerPort};
use crate::plugins::{ClusterDirectory, Plugins};
use crate::proxy::worker::WorkerProxy;
use crate::replicated::reservations::Reservations;
use crate::replicated::revocation::Revocations;
use crate::runtime::phase::Lifecycle;
use crate::runtime::tasks::Tasks;
use crate::runtime::tls::{Acceptor, NodeTls};
use crate::runtime::workers::{self, Workers};
use crate::upstream::{AgentHandoff, Tunnels, UpstreamOptions, replaced};

/// The number of workers of each node. See [`workers::set_current`].
pub const WORKERS: usize = 2;
const LIMITS: LimiterConfig = LimiterConfig { max: 1000, address_share: 1.0, reserve: 0 };
const CLIENT_SHARES: ClientShares = ClientShares { proxy: LIMITS.max, ports: 0, connections: 0 };

/// The function through which a peer port accepts a link.
type AcceptLink = Box<dyn Fn(BoxIo, SocketAddr) + Send>;

/// The network between the nodes, which has no faults.
#[derive(Default)]
pub struct Mesh {
    members: Members,
    peer_ports: Mutex<HashMap<String, AcceptLink>>,
}

impl Mesh {
    fn connect(&self, from: SocketAddr, to: &str) -> io::Result<BoxIo> {
        let (near, far) = tokio::io::duplex(256 << 10);
        let peer_ports = self.peer_ports.lock();
        let accept = peer_ports.get(to).ok_or(ErrorKind::ConnectionRefused)?;
        accept(Box::new(far), from);
        Ok(Box::new(near))
    }
}

/// A running node.
pub struct SimulatedNode {
    addr: SocketAddr,
    mesh: Arc<Mesh>,
    table: Arc<Table>,
    routing: Routing,
    tunnels: Arc<Tunnels>,
    revocations: Arc<Revocations>,
    limiter: Arc<Limiter>,
    agents: AgentHandoff,
    proxy: WorkerProxy,
    proxy_port: Port,
    /// The ports and their lifecycle, until [`SimulatedNode::shutdown`] takes them.
    traffic: Option<TrafficParts>,
    grace: Duration,
    background: Tasks,
}

impl SimulatedNode {
    /// Starts a node that has not joined yet. `addr` names it in the mesh.
    pub async fn start(
        config: Config,
        addr: SocketAddr,
        mesh: Arc<Mesh>,
    ) -> Result<SimulatedNode, StartError> {
        let config = Arc::new(config);
        let (shared, revocations, tls) = build_shared(&config, addr).await?;
        let table = shared.routing.table.clone();
        let tunnels = Arc::<Tunnels>::default();
        let peers = mesh.clone();
        let dial: peer::Dial =
            Box::new(move |to| std::future::ready(peers.connect(addr, &to).map_err(Into::into)).boxed());
        let options = upstream_options(&config, &shared, tunnels.clone(), revocations.clone())?;

        let limiter = Limiter::new(LIMITS, Arc::new(Counts::new("simulated")));
        // The peer port needs a listener, although nobody connects to it.
        let listener = || TcpListener::bind("127.0.0.1:0");
        let port = || Port::with_limiter(limiter.clone(), Rejections::default());
        let lifecycle = Arc::new(Lifecycle::new());

        let query_handler = query_handler(table.clone(), tunnels.clone(), lifecycle.clone());
        let peer_parts = shared.peer_parts(tunnels.clone(), query_handler);
        let peer = PeerPort::start(listener()?, port(), peer_parts, shared.workers.clone())?;
        mesh.peer_ports.lock().insert(addr.to_string(), Box::new(peer.acceptor()));

        let upstream = shared.upstream(port(), options);
        let worker_parts = shared.worker_parts(revocations.clone(), lifecycle.watch());
        let proxy_parts = ProxyParts {
            tls: Acceptor::new(None)?,
            raw_tls: Acceptor::new(None)?,
            reservations: shared.reservations.clone(),
            agents: upstream.handoff(),
            parts: worker_parts.clone(),
        };
        // The proxy port aborts every connection of its limiter when it stops, so it must not share that of the tunnels.
        let proxy_port = Port::new(LIMITS, Arc::new(Counts::new("simulated")), Rejections::default());
        let descriptors = ClientDescriptors::new(proxy_port.clone(), LIMITS.max, CLIENT_SHARES);
        let proxy = Proxy::start(descriptors, proxy_parts, &shared.workers)?;

        let handover = Handover {
            events: shared.events.clone(),
            table: table.clone(),
            links: shared.routing.links.clone(),
            links_authenticated: false,
        };
        Ok(SimulatedNode {
            agents: upstream.handoff(),
            proxy: WorkerProxy::new(worker_parts),
            proxy_port,
            traffic: Some(TrafficParts {
                proxy,
                upstream,
                peer,
                lifecycle,
                plugins: shared.plugins.clone(),
                handover,
            }),
            grace: config.grace_period.into(),
            background: shared.spawn_background(&tls, dial),
            routing: shared.routing,
            addr,
            mesh,
            table,
            tunnels,
            revocations,
            limiter,
        })
    }

    /// Joins the other nodes of the mesh.
    pub fn join(&self) {
        if self.mesh.peer_ports.lock().len() == 1 {
            self.routing.router.startup.start();
        }
        let mesh = self.mesh.clone();
        let addr = self.addr;
        let table = self.table.clone();
        self.background.spawn_until_stopped(async move { mesh.members.join(addr, table).await });
        self.routing.router.joined();
        if let Some(traffic) = &self.traffic {
            traffic.lifecycle.joined();
        }
    }

    /// Whether the upstream port is open.
    pub fn accepts_agents(&self) -> bool {
        self.agents.is_accepting()
    }

    /// Whether the proxy port is open.
    pub fn accepts_clients(&self) -> bool {
        !self.proxy_port.tasks().is_closed()
    }

    /// Accepts a connection on the upstream port.
    pub fn accept(&self, io: BoxIo, from: SocketAddr) {
        if let Ok(permit) = self.limiter.enter(from) {
            let watch = permit.watch();
            // The stream owns the permit, as a `Conn` does.
            self.agents.adopt_simulated(InspectReader::new(io, move |_| _ = permit.state()), from, watch);
        }
    }

    /// Serves a client's request on one of the workers.
    pub fn request(&self, request: Request<Bytes>, worker: usize) -> Client {
        let (client, session) = crate::downstream::simulated::open(request);
        let proxy = self.proxy.load().proxy.clone();
        let (_, shutdown) = tokio::sync::watch::channel(false);
        let router = self.routing.router.clone();
        let mut lifecycle = Box::pin(async move {
            // As on the proxy port, a request is dropped if its client has left during the hold.
            let was_held = router.startup.hold().await;
            if was_held && crate::downstream::simulated::has_client_left(&session) {
                return;
            }
            proxy.process_new_http(session, &shutdown).await;
        });
        self.background.spawn_until_stopped(self.proxy_port.tasks().track_future(poll_fn(move |cx| {
            workers::set_current(worker);
            lifecycle.poll_unpin(cx)
        })));
        client
    }

    /// Drains the node, or admits agents again.
    pub fn set_drained(&self, is_drained: bool) {
        if is_drained { self.tunnels.drain(Duration::ZERO) } else { self.tunnels.admit() }
    }

    /// Kicks every tunnel.
    pub fn kick(&self) {
        for (id, ..) in self.tunnels.agents() {
            self.tunnels.drain_one(id);
        }
    }

    /// Revokes the tokens with this ID.
    pub fn revoke(&self, id: String) {
        self.revocations.add(vec![Revocation::new(RevocationKind::Id, id, 1)]);
        self.revocations.rechecks.start();
    }

    /// The number of open tunnels.
    pub fn tunnels(&self) -> usize {
        self.tunnels.count()
    }

    /// The number of tunnels that have a lane for every worker.
    pub fn lanes(&self) -> usize {
        self.routing
            .registry
            .tunnels()
            .iter()
            .filter(|target| (0..WORKERS).all(|worker| target.has_lane(worker)))
            .count()
    }

    /// Returns the number of entries in the tables of tunnels and upstreams.
    pub fn entries(&self) -> usize {
        self.tunnels.entries() + self.routing.registry.counts().upstreams
    }

    /// Returns the future that a node runs after SIGTERM, during which it goes on serving. Call [`SimulatedNode::kill`]
    /// afterward to simulate the exit of the process.
    pub fn shutdown(&mut self) -> impl Future<Output = ()> + use<> {
        let traffic = self.traffic.take();
        let links = self.routing.links.clone();
        let grace = self.grace;
        async move {
            if let Some(traffic) = traffic {
                shutdown::stop_traffic(traffic, Duration::ZERO, grace).await;
                peer::goodbye::send(&links).await;
            }
        }
    }

    /// Ends all tasks, without draining.
    pub async fn kill(self) {
        self.background.stop().await;
        self.mesh.members.remove(self.addr);
        self.mesh.peer_ports.lock().remove(&self.addr.to_string());
        if let Some(TrafficParts { proxy, upstream, peer, .. }) = self.traffic {
            upstream.stop().await;
            peer.stop(Duration::ZERO).await;
            proxy.stop_when_idle(Duration::ZERO, std::future::pending()).await;
        }
    }
}

/// Loads and compiles the configuration, and builds the state that the ports share.
async fn build_shared(
    config: &Arc<Config>,
    addr: SocketAddr,
) -> Result<(Shared, Arc<Revocations>, NodeTls), StartError> {
    let Loaded { overlay, revocations, guards, tls, webhooks, .. } = Loaded::new(config, None).await?;
    let metrics = Arc::new(Metrics::new(0));
    let store = Arc::new(StoreHandle::new(&metrics.registry()));
    let directory = Arc::new(ClusterDirectory::default());
    let compiler = Compiler {
        policies: Arc::new(PolicyLoader::new(rand::random(), store.clone(), &metrics.registry())),
        plugins: Arc::new(Plugins::new(directory, metrics.registry(), None, store)),
        reservations: Reservations::new(&config.proxy),
        metrics: metrics.clone(),
    };

    let addrs = LocalAddrs { proxy: addr, upstream: addr, admin: addr, gossip: addr, peer: addr };
    let options = membership::options(config, &addrs, None)?;
    let table = Arc::new(Table::new(piko_cluster::Config {
        identity: options.identity,
        caps: Caps { nodes: options.max_nodes, endpoints: options.max_endpoints },
        max_packet: options.max_packet_size.into(),
    }));

    let shared = Shared {
        routing: Routing::new(config, table.clone(), &metrics),
        snapshot: Arc::new(ArcSwap::from_pointee(compiler.compile_first(overlay, guards).await?)),
        link_auth: LinkAuth::new(Purpose::Peer, None, tls.between_nodes()?)?,
        peer_cas: peer::PeerCas::new(&tls, revocations.rechecks.clone()),
        settings: Settings::from(&config.tunnel),
        workers: Workers::simulated(WORKERS),
        traces: Traces::default(),
        events: Events::new(table.local_id(), webhooks, Spool::new(None), &metrics.registry()),
        plugins: compiler.plugins,
        reservations: compiler.reservations,
        metrics,
    };
    Ok((shared, revocations, tls))
}

fn upstream_options(
    config: &Config,
    shared: &Shared,
    tunnels: Arc<Tunnels>,
    revocations: Arc<Revocations>,
) -> io::Result<UpstreamOptions> {
    Ok(UpstreamOptions {
        node_id: shared.routing.table.local_id(),
        tunnel: shared.settings.clone(),
        tls: Acceptor::new(None)?,
        tunnels,
        dynamic: None,
        revocations,
        reservations: shared.reservations.clone(),
        certificates: None,
        rebalance: config.upstream.rebalance.clone(),
        workers: shared.workers.clone(),
        max_endpoints: config.cluster.max_endpoints_per_node,
        per_tenant: config.cluster.max_endpoints_per_tenant(),
        traces: false,
        grace_period: config.grace_period.into(),
    })
}

/// Handles the peer queries that tunnels depend on, and `/ready`. Any other query gets an empty 200 response.
fn query_handler(table: Arc<Table>, tunnels: Arc<Tunnels>, lifecycle: Arc<Lifecycle>) -> QueryHandler {
    Arc::new(move |method, path, query| {
        let mut response = peer::sync::respond(&method, &path, query.as_deref(), &table)
            .or_else(|| peer::goodbye::respond(&method, &path, query.as_deref(), &table))
            .or_else(|| replaced::handle_peer_request(&method, &path, query.as_deref(), &tunnels))
            .unwrap_or_default();
        if path == "/ready" && !lifecycle.now().is_ready() {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        std::future::ready(response).boxed()
    })
}
