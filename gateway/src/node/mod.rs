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
mod services;
mod serving;
mod shared;
mod shared_keys;
mod shutdown;
#[cfg(feature = "simulation")]
pub mod simulated;
mod sockets;
mod startup;
mod trust_files;

use std::sync::Arc;
use std::time::Duration;

use piko_plugin_host::ReloadCounts;
use piko_telemetry::traces::Traces;
use piko_wire::{EndpointKey, NodeId};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::admin;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::peer;
use crate::runtime::address;
use crate::runtime::workers::Workers;
pub use error::StartError;
use reloader::Reloader;
use services::{Services, dynamic_source};
use shutdown::Parts;
pub use sockets::LocalAddrs;
use sockets::{PendingSocket, Sockets, TrafficSockets};
use startup::Startup;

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
        // Configuration errors are found before any port is bound, and `check_startup` must find them too. Plugins
        // compile first as well, or clients would wait on a port that is not being served.
        let config = Arc::new(config);
        let (startup, prepared) = Startup::load(config.clone()).await?;
        let compiled = startup.compile(prepared.overlay, prepared.guards).await?;

        let sockets = Sockets::bind(&config)?;
        let bound = sockets.addrs(config.cluster.gossip_bind().socket())?;
        let cluster = startup.start_gossip(&bound, &compiled.compiler.metrics).await?;

        let shared = startup.build_shared(&compiled, &cluster, prepared.webhooks, workers, traces)?;
        let background = shared.spawn_background(&startup.tls, peer::dial_tcp(shared.link_auth.clone()));

        let replicators = startup.start_replication(&shared, &background);
        startup.restore_state(&shared, &background).await?;
        let certificates =
            startup.start_certificates(prepared.certificates, bound.proxy.port(), &shared, &background);
        let dynamic = prepared.dynamic.map(|copy| dynamic_source(copy, &compiled, &replicators));
        let services = Services { replicators, certificates, dynamic };

        let (command_sender, commands) = admin::channel();
        let state = startup.build_admin_state(services, command_sender, &cluster, &shared, &background);
        let (admin, traffic) = startup.start_ports(sockets.admin, sockets.peer, &state, &shared)?;

        address::watch(cluster.gossip_addr().ip(), shared.metrics.node.address_lost.clone(), &background);
        shared.events.resume();
        let reloader = startup.start_reloader(compiled, &traffic, &state, &shared, &background).await;

        let node = Node {
            id: cluster.table().local_id(),
            local: LocalAddrs { gossip: cluster.gossip_addr(), ..bound },
            delay: config.shutdown_delay.into(),
            grace: config.grace_period.into(),
            reloader,
            admin: state,
            commands: Mutex::new(commands),
            sockets: Some(sockets.traffic).into(),
            parts: Parts { traffic, cluster: cluster.clone(), admin, background },
            cluster,
        };
        if config.cluster.join.is_empty() {
            node.reloader.router.startup.start();
            node.listen()?;
        }
        node.log_started();
        Ok(node)
    }

    fn log_started(&self) {
        info!(
            node.id = %self.id,
            proxy.addr = %self.local.proxy,
            upstream.addr = %self.local.upstream,
            admin.addr = %self.local.admin,
            gossip.addr = %self.local.gossip,
            peer.addr = %self.local.peer,
            "node started"
        );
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
