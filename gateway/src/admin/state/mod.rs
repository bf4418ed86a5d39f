//! Shared state of the admin port.

pub(crate) mod command;
pub(crate) mod hosts;
pub(crate) mod rates;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use piko_net::tls::ServerTls;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::explainer::Explainer;
use crate::cluster::Table;
use crate::dynamic::Dynamic;
use crate::events::Events;
use crate::metrics::{ConfigMetrics, Metrics};
use crate::plugins::Plugins;
use crate::replicated::Replicator;
use crate::replicated::certificates::Certificates;
use crate::replicated::reservations::Reservations;
use crate::replicated::revocation::Revocations;
use crate::replicated::successions::Successions;
use crate::route::{Links, Registry};
use crate::runtime::phase::Lifecycle;
use crate::runtime::watchdog::Watchdog;
use crate::runtime::workers::Workers;
use crate::snapshot::{Current, Guards};
use crate::upstream::Tunnels;
use command::{AdminCommand, ReloadEffects};
use hosts::Hosts;
use rates::History;

/// Maximum event streams per node. Each holds a connection and polls every node.
pub(super) const MAX_SUBSCRIBERS: usize = 32;

/// The node components that admin handlers use.
pub(crate) struct State {
    /// The cluster, and this node in it.
    pub table: Arc<Table>,
    /// The agents of this node.
    pub registry: Arc<Registry>,
    /// The node's metrics, for `/metrics`.
    pub metrics: Arc<Metrics>,
    /// The worker threads, for `/metrics`.
    pub workers: Arc<Workers>,
    /// The certificates of the ports that have one, for their expiry.
    pub certificates: Vec<(&'static str, ServerTls)>,
    /// The proxy port's certificates, for `/status/certificates`.
    pub(crate) proxy_certificates: Arc<Certificates>,
    /// The plugins, for `/status/plugins`.
    pub plugins: Arc<Plugins>,
    /// The node's phase, for readiness and draining.
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// The open tunnels, for draining and kicking.
    pub(crate) tunnels: Arc<Tunnels>,
    /// The revoked tokens.
    pub(crate) revocations: Arc<Replicator<Revocations>>,
    /// The custom domains and public ports.
    pub(crate) reservations: Arc<Replicator<Reservations>>,
    pub(crate) successions: Arc<Replicator<Successions>>,
    /// Whether peer links are encrypted and authenticated with the cluster secret, as forwarded commands require.
    pub(crate) links_authenticated: bool,
    /// Reports stalled threads.
    pub watchdog: Arc<Watchdog>,
    /// The allowed `Host` values.
    pub(crate) hosts: Hosts,
    pub(crate) snapshot: Current,
    /// The source of dynamic policies, if there is one.
    pub(crate) dynamic: Option<Arc<Dynamic>>,
    /// From the cluster secret.
    pub(crate) digest_key: Option<[u8; 32]>,
    /// They show the progress of a rotation.
    pub(crate) secret_id: Option<String>,
    pub(crate) accepted_secret_id: Option<String>,
    pub(crate) config_metrics: ConfigMetrics,
    /// Sends commands to the program that runs the node.
    pub(crate) commands: mpsc::Sender<AdminCommand>,
    pub(crate) last_reload: parking_lot::Mutex<ReloadEffects>,
    /// The links to other nodes, for `?forward=`.
    pub links: Arc<Links>,
    /// Serves `/status/explain`.
    pub(crate) explainer: Explainer,
    /// This node's recent events.
    pub(crate) events: Events,
    /// Limits the open event streams.
    pub(crate) subscribers: Subscribers,
    /// Baseline samples for rates.
    pub(crate) history: History,
    /// Serializes all queries except health probes, so that a flood of them cannot delay a probe and get the node
    /// restarted.
    pub(crate) query_lock: Mutex<()>,
    /// This node's own gossip address, which its table does not have.
    pub gossip_addr: SocketAddr,
}

/// The reloadable settings that decide who may use the port.
pub(super) struct AdminAuth {
    /// The guards of all ports, since the tokens of the others are not for this one.
    pub(super) guards: Guards,
    pub(super) open_probes: bool,
}

impl State {
    /// The digest of this node's policies.
    pub(super) fn digest(&self) -> u64 {
        self.snapshot.load().overlay.digest(self.digest_key.as_ref())
    }

    /// Whether this node has yet to learn who the other nodes are, and their revocations.
    pub(super) fn is_joining(&self) -> bool {
        !self.explainer.router.has_joined() && !self.snapshot.load().config.cluster.join.is_empty()
    }

    /// Waits for as long as an ordinary join takes, so that a script can query a node that it has just started.
    pub(super) async fn wait_for_join(&self) {
        const TIMEOUT: Duration = Duration::from_secs(2);
        let _ = timeout(TIMEOUT, self.lifecycle.watch().wait_for(|_| !self.is_joining())).await;
    }

    pub(super) fn auth(&self) -> AdminAuth {
        let snapshot = self.snapshot.load();
        AdminAuth { guards: snapshot.guards.clone(), open_probes: snapshot.config.admin.open_probes }
    }
}

/// The limit on open event streams.
pub(crate) struct Subscribers(Arc<Semaphore>);

impl Default for Subscribers {
    fn default() -> Self {
        Subscribers(Arc::new(Semaphore::new(MAX_SUBSCRIBERS)))
    }
}

impl Subscribers {
    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        self.0.clone().try_acquire_owned().ok()
    }
}
