//! A node's assembly, startup, reload and shutdown. This is the only module that knows every component.
//!
//! - [`Node::start`] lists the phases of a start, which are in `startup`, `services` and `serving`, in that order. They
//!   use `sockets`, `ports`, `membership` and `shared`. `check` finds a start's errors without starting a node.
//! - `reloader` replaces the snapshot, for [`Node::reload`] and for the dynamic documents that `polling` loads. It
//!   prepares a change with `in_effect`, `reload`, `trust_files` and `compile`.
//! - `shutdown` stops the components in order.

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
#[cfg(test)]
mod tests;
mod trust_files;

use std::sync::Arc;
use std::time::Duration;

use piko_plugin_host::ReloadCounts;
use piko_telemetry::traces::Traces;
use piko_wire::{EndpointKey, NodeId};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;
use tracing::{info, warn};

use crate::admin;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::peer;
use crate::peer::readiness::{self, Readiness};
use crate::runtime::address;
use crate::runtime::workers::Workers;
pub use error::StartError;
use reloader::Reloader;
use services::{Services, dynamic_source};
use shutdown::Parts;
pub use sockets::LocalAddrs;
use sockets::{Sockets, TrafficSockets};
use startup::Startup;

/// How long a joining node waits for the dynamic document or a key set before it logs a warning. A healthy source
/// responds sooner.
const FIRST_LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a joining node gives the nodes that it has rejoined to become active.
const REJOIN_DELAY: Duration = Duration::from_secs(2);

/// A running node.
///
/// Call [`Node::start`], [`Node::join`] and [`Node::mark_ready`] in that order, and stop the node with
/// [`Node::shutdown`]. Dropping it instead closes its ports and aborts its connections at once.
pub struct Node {
    id: NodeId,
    local: LocalAddrs,
    shutdown_delay: Duration,
    grace_period: Duration,
    cluster: Arc<Cluster>,
    reloader: Arc<Reloader>,
    admin: Arc<admin::State>,
    commands: Mutex<mpsc::Receiver<admin::AdminCommand>>,
    /// The sockets for clients and agents, until [`Node::listen`] hands them to their ports.
    sockets: parking_lot::Mutex<Option<TrafficSockets>>,
    parts: Parts,
    /// The guard that cancels the background tasks if the node is dropped without a shutdown.
    _cancel_background: DropGuard,
}

impl Node {
    /// Binds every port and starts gossip. The node is not ready yet: call [`Node::join`] next.
    ///
    /// Without `cluster.join`, the node accepts clients and agents at once. With it, their ports refuse connections
    /// until [`Node::join`] returns.
    ///
    /// Several nodes may share `workers`. Request spans are sent to `traces`.
    ///
    /// # Errors
    /// Returns an error if the configuration or a file that it names is invalid, or if a port cannot be bound. A failed
    /// start closes the ports that it has opened.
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
        let cancel_background = background.stop.clone().drop_guard();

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
            shutdown_delay: config.shutdown_delay.into(),
            grace_period: config.grace_period.into(),
            reloader,
            admin: state,
            commands: Mutex::new(commands),
            sockets: Some(sockets.traffic).into(),
            parts: Parts { traffic, cluster: cluster.clone(), admin, background },
            cluster,
            _cancel_background: cancel_background,
        };
        if config.cluster.join.is_empty() {
            node.reloader.router.startup.start();
            if let Err(error) = node.listen() {
                // The tasks save the resumed webhook events as they stop, which the process must wait for.
                node.parts.background.clone().stop().await;
                return Err(error);
            }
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

    /// Opens the ports for clients and agents. Later calls do nothing.
    fn listen(&self) -> Result<(), StartError> {
        let Some(TrafficSockets { proxy, upstream, redirect }) = self.sockets.lock().take() else {
            return Ok(());
        };
        let proxy = proxy.listen()?;
        let upstream = upstream.listen()?;
        if let Some(redirect) = redirect {
            let listener = redirect.listen()?;
            let addr = listener.local_addr()?;
            info!(redirect.addr = %addr, "redirecting to HTTPS");
            self.admin.proxy_certificates.listen(listener, &self.parts.background)?;
        }
        self.parts.traffic.proxy.listen(&proxy)?;
        Ok(self.parts.traffic.upstream.listen(upstream)?)
    }

    /// Joins the cluster, and returns the number of nodes that it has joined.
    ///
    /// If other nodes exist, this waits for the first routing table and the revocations. A node with `cluster.join`
    /// refuses clients and agents until this returns.
    ///
    /// # Errors
    /// Returns an error if the join fails or a port cannot be opened. Shut the node down in that case.
    pub async fn join(&self) -> Result<usize, StartError> {
        let joined = self.cluster.join().await?;
        if let Some(dynamic) = &self.admin.dynamic {
            dynamic.joined();
        }
        self.wait_for_revocations(joined).await?;
        self.reloader.router.joined();

        tokio::join!(
            self.admin.reservations.catch_up(),
            self.admin.successions.catch_up(),
            self.admin.proxy_certificates.catch_up()
        );
        self.reloader.apply_successions().await;

        let is_listening = self.sockets.lock().is_none();
        if !is_listening {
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

    /// Copies the cluster's revocations, and then confirms the join, which has reached `joined` nodes. A node without
    /// the revocations would accept revoked tokens, and a rolling restart would lose them.
    async fn wait_for_revocations(&self, joined: usize) -> Result<(), StartError> {
        while !self.admin.revocations.synchronize().await && self.cluster.must_wait(joined > 0).await? {
            warn!("not ready: the other nodes respond only on the gossip port; check the peer port");
            tokio::time::sleep(REJOIN_DELAY).await;
        }
        let has_ready_peer = || async {
            let is_ready = self.has_ready_peer().await;
            // A peer that has only just appeared may have more revocations.
            self.admin.revocations.catch_up().await;
            is_ready
        };
        Ok(self.cluster.confirm(has_ready_peer).await?)
    }

    /// Waits for the dynamic document, and for the key sets as long as another node is ready to serve instead. If no
    /// other node is ready, this one goes on without the keys, and serves the endpoints that need no token.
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
        readiness::of_others(&self.admin.links).await == Readiness::SomeReady
    }

    async fn wait_for_keys(&self) {
        let guards = self.admin.snapshot.load().guards.clone();
        guards.clients.wait_for_keys().await;
        guards.agents.wait_for_keys().await;
    }

    /// Waits for the dynamic document and the JWKS keys for clients and agents, if any, and then marks the node ready.
    ///
    /// In a rolling restart, the wait keeps the old nodes in service, since they still have the keys. If the
    /// configuration is reloaded during the wait, call this again to wait for the new key sets instead.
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

    /// Atomically applies the reloadable keys of `config` (see [`crate::is_reloadable`]).
    ///
    /// In-flight requests and open tunnels stay, unless their tenant, key or client CA is removed. Each guard that the
    /// new configuration weakens is logged as a warning.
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

    /// Records the result of a reload in the metrics. This is separate from [`Node::reload`] because a reload can fail
    /// earlier, while the caller reads the file.
    pub fn record_reload(&self, result: &admin::ReloadResult) {
        self.admin.metrics.node.reload_failed.set(result.is_err().into());
    }

    /// Returns whether a changed key, given as a dotted path, still has no effect after the last [`Node::reload`].
    pub fn needs_restart(&self, key: &str) -> bool {
        !reload::is_reloadable(key) || self.admin.proxy_certificates.needs_restart(key)
    }

    /// Returns this node's ID, which changes at every start unless `cluster.node_id` is set.
    pub fn id(&self) -> &str {
        self.id.as_str()
    }

    /// Returns the bound addresses, with port 0 resolved to the actual port.
    pub fn local(&self) -> &LocalAddrs {
        &self.local
    }

    /// Waits until the endpoint has an upstream on this or another node.
    pub async fn knows(&self, endpoint: &EndpointKey) {
        let table = self.cluster.table();
        let mut changes = table.subscribe_changes();
        while table.upstreams(endpoint) == 0 {
            // The table announces only the changes of other nodes, so local upstreams are polled.
            if let Ok(Err(_)) = tokio::time::timeout(Duration::from_millis(20), changes.changed()).await {
                return;
            }
        }
    }

    /// Shuts down gracefully: drains agents, finishes in-flight requests, then leaves the cluster.
    pub async fn shutdown(self) {
        shutdown::within(self.parts, self.shutdown_delay, self.grace_period).await;
    }
}
