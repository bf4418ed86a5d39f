//! Node assembly. This is the only module that knows every component.

pub(crate) mod check;
mod compat;
mod compile;
mod error;
mod in_effect;
mod membership;
mod polling;
mod ports;
pub(crate) mod reload;
mod reloader;
mod shared;
mod shared_keys;
mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulated;
mod sockets;
mod trust_files;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use piko_plugin_host::ReloadCounts;
use piko_store::StoreHandle;
use piko_telemetry::traces::Traces;
use piko_tunnel::Settings;
use piko_wire::{EndpointKey, NodeId};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::admin::{self, Admin};
use crate::cluster::Cluster;
use crate::cluster::trust::{ClusterKey, LinkAuth, Purpose};
use crate::config::Config;
use crate::dynamic::{Dynamic, DynamicParts, Publisher};
use crate::events::{Events, Handover, Spool};
use crate::metrics::{ConfigMetrics, Metrics};
use crate::peer::{self, refresh::SessionOwners};
use crate::plugins::{ClusterDirectory, Plugins};
use crate::replicated::certificates::{CertificateParts, CertificateSource, Certificates};
use crate::replicated::reservations::{Reservations, SavedClaims};
use crate::replicated::{LinkedPeers, Replicator};
use crate::runtime::address;
use crate::runtime::data_dir::DataDir;
use crate::runtime::phase::Lifecycle;
use crate::runtime::tls::Acceptor;
use crate::runtime::workers::Workers;
use crate::tenants::deletion::Deletions;
use crate::upstream::{Tunnels, UpstreamOptions};
use piko_policy::PolicyLoader;
use ports::Ports;
use reloader::Reloader;
use shutdown::{Parts, TrafficParts};

use check::Loaded;
use compile::Compiler;
pub use error::StartError;
use shared::{Routing, Shared};
use shared_keys::SavedSharedKeys;
pub use sockets::LocalAddrs;
use sockets::{PendingSocket, Sockets, TrafficSockets};

/// More than a healthy source takes for the dynamic document or a key set.
const FIRST_LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for rejoined nodes to become active.
const REJOIN_DELAY: Duration = Duration::from_secs(2);

/// A running node. Dropping it aborts everything; use [`Node::shutdown`] to stop gracefully.
pub struct Node {
    id: NodeId,
    local: LocalAddrs,
    delay: Duration,
    grace: Duration,
    cluster: Arc<Cluster>,
    reloader: Arc<Reloader>,
    admin: Arc<admin::State>,
    commands: Mutex<mpsc::Receiver<admin::AdminCommand>>,
    /// `None` once they listen.
    sockets: parking_lot::Mutex<Option<TrafficSockets>>,
    parts: Parts,
}

impl Node {
    /// Binds every port and starts gossip. The node is not ready yet: call [`Node::join`] next. On failure, no port
    /// stays bound. Several nodes may share `workers`. Request spans are sent to `traces`.
    pub async fn start(config: Config, workers: Arc<Workers>, traces: Traces) -> Result<Node, StartError> {
        // Find all configuration errors before binding a port. `check_startup` must find them too.
        let config = Arc::new(config);
        let data_dir = config.data_dir().map(DataDir::open).transpose()?;
        let Loaded { dynamic, overlay, revocations, mut guards, key, previous_key, tls, webhooks } =
            Loaded::new(&config, data_dir.as_ref()).await?;
        guards.tenants = Arc::new(guards.tenants.next(&overlay));
        let shared_keys = Arc::new(SavedSharedKeys::load(data_dir.as_ref())?);
        guards.former_keys = Arc::new(shared_keys.keys());
        let keys = [key.as_ref(), previous_key.as_ref()];
        let source = CertificateSource::new(&config.proxy, tls.proxy.clone(), data_dir.clone(), keys);
        let certificates = source.load(&config.proxy).map_err(StartError::Setting)?;
        let deletions = Deletions::load(data_dir.as_ref(), revocations.clone())?;
        let metrics = Arc::new(Metrics::new(config.metrics.max_endpoints as usize));
        let directory = Arc::new(ClusterDirectory::default());
        let cache = config.plugin_cache_dir.clone();
        let store = Arc::new(StoreHandle::new(&metrics.registry()));
        store.replace(store.load(&config.store).map_err(error::setting)?);
        let plugins = Arc::new(Plugins::new(directory.clone(), metrics.registry(), cache, store.clone()));
        let reservations = Reservations::new(&config.proxy);
        reservations.set_revocations(revocations.shared());
        let accepted_key = key.as_ref().and_then(ClusterKey::accepted);
        let session_key = |key: &ClusterKey| key.key("login sessions", &[]);
        let session_owners = Arc::new(SessionOwners::default());
        // Without a cluster key, login sessions are valid only on this node and until it restarts.
        let sealing_key = key.as_ref().map_or_else(rand::random, session_key);
        let loader = PolicyLoader::new(sealing_key, store.clone(), &metrics.registry())
            .with_revocations(revocations.shared())
            .with_accepted_session_key(accepted_key.map(session_key));
        let compiler = Compiler {
            policies: Arc::new(loader.with_refresh_owners(session_owners.clone())),
            plugins: plugins.clone(),
            reservations: reservations.clone(),
            metrics: metrics.clone(),
        };
        // Before binding, or clients would wait on a port that is not being served while plugins compile.
        let (snapshot, _) = compiler.compile(overlay, guards, None).await?;
        if let Some(tls) = &tls.proxy {
            tls.request_client_certs(snapshot.policies.wants_client_certs);
        }
        let snapshot = Arc::new(ArcSwap::from_pointee(snapshot));

        let sockets = Sockets::bind(&config)?;
        let bound = sockets.addrs(config.cluster.gossip_bind().socket())?;
        let options = membership::options(&config, &bound, key.clone())?;
        let cluster = Arc::new(Cluster::start(options, metrics.gossip.clone()).await?);

        let routing = Routing::new(&config, cluster.table(), &metrics);
        directory.set(cluster.table(), &routing.router);
        if key.is_some() {
            session_owners.connect(&cluster.table(), &routing.links);
        }
        let link_auth =
            LinkAuth::new(Purpose::Peer, key.as_ref(), tls.between_nodes()?)?.only_for(cluster.local_user());
        let stalled = metrics.targets.stalled.clone();
        let settings = Settings { stalled, ..Settings::from(&config.tunnel) };
        let events = Events::new(
            cluster.table().local_id(),
            webhooks,
            Spool::new(data_dir.as_ref()),
            &metrics.registry(),
        );
        let shared = Shared {
            routing,
            plugins,
            metrics,
            snapshot,
            link_auth,
            peer_cas: peer::PeerCas::new(&tls, revocations.rechecks.clone()),
            settings,
            workers,
            traces,
            events,
            reservations,
        };
        let background = shared.spawn_background(&tls, peer::dial_tcp(shared.link_auth.clone()));
        let peers = Arc::new(LinkedPeers { table: cluster.table(), links: shared.routing.links.clone() });
        let replicator = Replicator::new(revocations.clone(), peers.clone(), key.is_some());
        background.spawn(replicator.clone().run(background.stop.clone()));
        let reservations = Replicator::new(shared.reservations.clone(), peers.clone(), true);
        background.spawn(reservations.clone().run(background.stop.clone()));
        background.spawn(reservations.clone().announce_changes(background.stop.clone()));
        let successions = Replicator::new(deletions.successions.clone(), peers.clone(), true);
        background.spawn(successions.clone().run(background.stop.clone()));
        background.spawn(successions.clone().announce_changes(background.stop.clone()));
        if let Some(data_dir) = &data_dir {
            let saved = SavedClaims::restore(data_dir, shared.reservations.clone())?;
            let successors = deletions.with_other_keys(&config);
            shared.reservations.release(|id| successors.contains(id));
            background.spawn(saved.run(background.stop.clone()));
        }
        background.spawn(shared_keys.clone().run(shared.snapshot.clone(), background.stop.clone()));
        let first = shared.snapshot.load_full();
        deletions.record(&first.guards.tenants, &first.overlay);
        shared.reservations.refresh();
        deletions.save().await;

        let snapshot = shared.snapshot.clone();
        let certificate_parts = CertificateParts {
            policies: Arc::new(move || snapshot.load().policies.clone()),
            reservations: shared.reservations.clone(),
            table: cluster.table(),
            links: shared.routing.links.clone(),
            events: shared.events.clone(),
            registry: shared.metrics.registry(),
            proxy_port: bound.proxy.port(),
        };
        let proxy_certificates = Certificates::new(source, certificate_parts);
        proxy_certificates.apply(&config.proxy, certificates, &background);

        let snapshot = shared.snapshot.clone();
        let loader = compiler.policies.clone();
        let dynamic = dynamic.map(|copy| {
            Dynamic::new(
                copy,
                DynamicParts {
                    current_overlay: Box::new(move || snapshot.load().overlay.clone()),
                    loader,
                    store: store.clone(),
                    peers,
                    reservations: compiler.reservations.clone(),
                    revocations: replicator.clone(),
                },
            )
        });
        let lifecycle = Arc::new(Lifecycle::new());
        let tunnels = Arc::<Tunnels>::default();
        let (command_sender, commands) = admin::channel();
        let watchdog = shared.watchdog(&background, cluster.heartbeat());
        let hosts = admin::Hosts::new(&config.admin.allowed_hosts, &config.admin.advertise_addr);
        let state = Arc::new(admin::State {
            table: cluster.table(),
            registry: shared.routing.registry.clone(),
            metrics: shared.metrics.clone(),
            workers: shared.workers.clone(),
            certificates: tls.certificates(),
            proxy_certificates,
            plugins: shared.plugins.clone(),
            lifecycle: lifecycle.clone(),
            tunnels: tunnels.clone(),
            revocations: replicator,
            reservations,
            successions,
            links_authenticated: key.is_some(),
            watchdog,
            hosts,
            snapshot: shared.snapshot.clone(),
            commands: command_sender,
            last_reload: Default::default(),
            links: shared.routing.links.clone(),
            events: shared.events.clone(),
            subscribers: admin::Subscribers::default(),
            history: admin::History::default(),
            query_lock: Mutex::default(),
            gossip_addr: cluster.gossip_addr(),
            dynamic: dynamic.clone(),
            digest_key: key.as_ref().map(|key| key.key("policy digest", &[])),
            secret_id: key.as_ref().map(ClusterKey::id),
            accepted_secret_id: accepted_key.map(ClusterKey::id),
            config_metrics: ConfigMetrics::new(&shared.metrics.registry()),
            explainer: shared.explainer(lifecycle.watch()),
        });

        let ports = Ports::new(&config, &shared.metrics.ports, &tls);
        let admin =
            Admin::start(sockets.admin, ports.admin, Acceptor::new(tls.admin.as_ref())?, state.clone())?;
        let handover = Handover {
            events: shared.events.clone(),
            table: cluster.table(),
            links: shared.routing.links.clone(),
            links_authenticated: state.links_authenticated,
        };
        let peer = shared.peer(sockets.peer, ports.peer, state.clone(), handover.clone())?;
        let options = UpstreamOptions {
            node_id: cluster.table().local_id(),
            tunnel: Settings { moved: shared.metrics.targets.moved.clone(), ..shared.settings.clone() },
            tls: Acceptor::new(tls.upstream.as_ref())?,
            tunnels,
            dynamic: dynamic.clone(),
            revocations: revocations.clone(),
            reservations: shared.reservations.clone(),
            certificates: Some(state.proxy_certificates.clone()),
            rebalance: config.upstream.rebalance.clone(),
            workers: shared.workers.clone(),
            max_endpoints: config.cluster.max_endpoints_per_node,
            per_tenant: config.cluster.max_endpoints_per_tenant(),
            traces: shared.traces.is_on(),
            grace_period: config.grace_period.into(),
        };
        let upstream = shared.upstream(ports.upstream, options);
        let proxy = shared.proxy(ports.proxy, revocations, &tls, &upstream, lifecycle.watch())?;

        address::watch(cluster.gossip_addr().ip(), shared.metrics.node.address_lost.clone(), &background);
        shared.events.resume();
        let reloader = Arc::new(Reloader {
            compiler: Mutex::new(compiler),
            started_with: config.clone(),
            deletions,
            shared_keys,
            admin: state.clone(),
            router: shared.routing.router.clone(),
            store,
            proxy_tls: tls.proxy.clone(),
            peer_roots: tls.peer_roots.clone(),
            background: background.clone(),
            ports: [upstream.reloader(), proxy.reloader()],
        });
        reloader.apply_successions().await;
        background.spawn(
            background.stop.clone().run_until_cancelled_owned(reloader.follow_successions()).map(drop),
        );
        if let Some(dynamic) = dynamic {
            let publisher = Arc::downgrade(&(reloader.clone() as Arc<dyn Publisher>));
            let polling = polling::run(dynamic, publisher, shared.snapshot.clone());
            background.spawn(background.stop.clone().run_until_cancelled_owned(polling).map(drop));
        }
        let node = Node {
            id: cluster.table().local_id(),
            local: LocalAddrs { gossip: cluster.gossip_addr(), ..bound },
            delay: config.shutdown_delay.into(),
            grace: config.grace_period.into(),
            reloader,
            admin: state,
            commands: Mutex::new(commands),
            sockets: Some(sockets.traffic).into(),
            parts: Parts {
                traffic: TrafficParts {
                    proxy,
                    upstream,
                    peer,
                    lifecycle,
                    plugins: shared.plugins.clone(),
                    handover,
                },
                cluster: cluster.clone(),
                admin,
                background,
            },
            cluster,
        };
        if config.cluster.join.is_empty() {
            node.reloader.router.startup.start();
            node.listen()?;
        }
        info!(
            node.id = %node.id,
            proxy.addr = %node.local.proxy,
            upstream.addr = %node.local.upstream,
            admin.addr = %node.local.admin,
            gossip.addr = %node.local.gossip,
            peer.addr = %node.local.peer,
            "node started"
        );
        Ok(node)
    }

    /// Opens the ports for clients and agents. Idempotent.
    fn listen(&self) -> Result<(), StartError> {
        let Some(TrafficSockets { proxy, upstream, redirect }) = self.sockets.lock().take() else {
            return Ok(());
        };
        let proxy = proxy.listen()?;
        let upstream = upstream.listen()?;
        if let Some(listener) = redirect.map(PendingSocket::listen).transpose()? {
            let addr = listener.local_addr()?;
            info!(redirect.addr = %addr, "redirecting to HTTPS");
            self.admin.proxy_certificates.listen(listener, &self.parts.background)?;
        }
        self.parts.traffic.proxy.listen(&proxy)?;
        Ok(self.parts.traffic.upstream.listen(upstream)?)
    }

    /// Joins the cluster. If other nodes exist, waits for the first routing table and the revocations. A node with
    /// `cluster.join` refuses clients and agents until this returns. On failure, shut the node down.
    pub async fn join(&self) -> Result<usize, StartError> {
        let joined = self.cluster.join().await?;
        if let Some(dynamic) = &self.admin.dynamic {
            dynamic.joined();
        }
        // A node without them would accept revoked tokens, and a rolling restart would lose them.
        while !self.admin.revocations.synchronize().await && self.cluster.must_wait(joined > 0).await? {
            warn!("not ready: the other nodes respond only on the gossip port; check the peer port");
            tokio::time::sleep(REJOIN_DELAY).await;
        }
        // A peer that appears only now may have more revocations.
        let has_ready_peer = || async {
            let is_ready = self.has_ready_peer().await;
            self.admin.revocations.catch_up().await;
            is_ready
        };
        self.cluster.confirm(has_ready_peer).await?;
        self.reloader.router.joined();
        tokio::join!(
            self.admin.reservations.catch_up(),
            self.admin.successions.catch_up(),
            self.admin.proxy_certificates.catch_up()
        );
        self.reloader.apply_successions().await;
        if self.sockets.lock().is_some() {
            self.wait_for_configuration().await;
        }
        // Which keys the ports share is known only once their key sets have been fetched.
        let guards = self.admin.snapshot.load().guards.clone();
        self.reloader.shared_keys.save(&guards).await;
        if let Some(warning) = guards.former_key_warning() {
            warn!("{warning}");
        }
        if joined == 0 {
            self.reloader.router.startup.start();
        }
        self.listen()?;
        self.admin.proxy_certificates.allow_orders();
        Ok(joined)
    }

    /// Waits for what every request needs. A node without keys serves the endpoints that need no token, unless another
    /// node can serve all.
    async fn wait_for_configuration(&self) {
        if let Some(dynamic) = &self.admin.dynamic
            && timeout(FIRST_LOAD_TIMEOUT, dynamic.loaded()).await.is_err()
        {
            warn!("refusing clients and agents until the dynamic document is loaded");
            dynamic.loaded().await;
        }
        while timeout(FIRST_LOAD_TIMEOUT, self.wait_for_keys()).await.is_err() && self.has_ready_peer().await
        {
            warn!("refusing clients and agents until the key set is fetched");
        }
    }

    async fn has_ready_peer(&self) -> bool {
        peer::readiness::any_ready(&self.admin.links).await == Some(true)
    }

    async fn wait_for_keys(&self) {
        let guards = self.admin.snapshot.load().guards.clone();
        guards.clients.wait_for_keys().await;
        guards.agents.wait_for_keys().await;
    }

    /// Marks the node ready once it has its dynamic document and the JWKS keys for clients and agents, if any. In a rolling
    /// restart, this keeps the old nodes, which still have them, in service. After a reload, call it again to wait for the
    /// new key sets instead.
    pub async fn mark_ready(&self) {
        if let Some(dynamic) = &self.admin.dynamic {
            dynamic.loaded().await;
        }
        self.wait_for_keys().await;
        self.parts.traffic.lifecycle.joined();
    }

    /// Waits for the next command from the admin port.
    pub async fn next_command(&self) -> admin::AdminCommand {
        match self.commands.lock().await.recv().await {
            Some(command) => command,
            // The admin port holds the sender for the lifetime of the node.
            None => std::future::pending().await,
        }
    }

    /// Atomically applies the reloadable keys of `config` (see [`crate::is_reloadable`]). In-flight requests and open
    /// tunnels stay, unless their tenant, key or client CA is removed. Each guard that it weakens is logged as a warning.
    ///
    /// # Errors
    /// Returns an error if a key, CA file, error page, policy or plugin is invalid. Nothing changes in that case.
    pub async fn reload(&self, config: Config) -> Result<ReloadCounts, StartError> {
        let counts = self.reloader.reload(config).await?;
        let has_document = !self.admin.snapshot.load().overlay.is_waiting();
        if let Some(dynamic) = &self.admin.dynamic
            && has_document
        {
            dynamic.polls.poll_now().await;
        }
        Ok(counts)
    }

    /// Records the result of a reload for the metrics. It may have failed before [`Node::reload`], in reading the file.
    pub fn record_reload(&self, result: &admin::ReloadResult) {
        self.admin.metrics.node.reload_failed.set(result.is_err().into());
    }

    /// Whether a changed key, given as a dotted path, has no effect yet after the last [`Node::reload`].
    pub fn needs_restart(&self, key: &str) -> bool {
        !reload::is_reloadable(key) || self.admin.proxy_certificates.needs_restart(key)
    }

    /// This node's ID. Unless configured, it changes at every start.
    pub fn id(&self) -> &str {
        self.id.as_str()
    }

    /// The bound addresses, with port 0 resolved to the actual port.
    pub fn local(&self) -> &LocalAddrs {
        &self.local
    }

    /// Waits until the endpoint has an upstream on this or another node.
    pub async fn knows(&self, endpoint: &EndpointKey) {
        let table = self.cluster.table();
        let mut changes = table.subscribe_changes();
        while table.upstreams(endpoint) == 0 {
            // Only the changes of other nodes are announced.
            if let Ok(Err(_)) = tokio::time::timeout(Duration::from_millis(20), changes.changed()).await {
                return;
            }
        }
    }

    /// Shuts down gracefully: drains agents, finishes in-flight requests, then leaves the cluster.
    pub async fn shutdown(self) {
        shutdown::within(self.parts, self.delay, self.grace).await;
    }
}
