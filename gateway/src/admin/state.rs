//! What the admin port shows: the parts of the node it looks at.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_auth::Guard;
use piko_net::tls::ServerTls;
use tokio::sync::{Mutex, mpsc};

use super::command::Order;
use super::hosts::Hosts;
use super::rates::History;
use crate::cluster::Table;
use crate::metrics::Metrics;
use crate::phase::Lifecycle;
use crate::plugins::Plugins;
use crate::proxy::Explainer;
use crate::route::{Links, Registry};
use crate::upstream::Tunnels;
use crate::watchdog::Watchdog;
use crate::workers::Workers;

/// What the admin port shows.
pub(crate) struct State {
    /// The cluster, and this node in it.
    pub table: Arc<Table>,
    /// The agents of this node.
    pub registry: Arc<Registry>,
    /// The node's metrics, for `/metrics`.
    pub metrics: Arc<Metrics>,
    /// The threads that carry its traffic, for `/metrics`.
    pub workers: Arc<Workers>,
    /// The certificates of the ports that have one, for their expiry.
    pub certificates: Vec<(&'static str, ServerTls)>,
    /// The plugins, for `/status/plugins`.
    pub plugins: Arc<Plugins>,
    /// What the node is there for by now: may balancers send traffic here?
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// The tunnels of its agents, which operators may send away.
    pub(crate) tunnels: Arc<Tunnels>,
    /// Nodes prove to each other that they know the cluster's secret, on links that are encrypted: orders may go over
    /// them.
    pub(crate) proven: bool,
    /// Do the threads that carry it come round?
    pub watchdog: Arc<Watchdog>,
    /// Under which names the port is asked.
    pub(crate) hosts: Hosts,
    /// Checks the tokens of those who ask.
    pub auth: ArcSwap<Guard>,
    /// Where orders go.
    pub(crate) orders: mpsc::Sender<Order>,
    /// The links to other nodes, for `?forward=`.
    pub links: Arc<Links>,
    /// What the proxy port would do, for `/status/explain`.
    pub(crate) explainer: Explainer,
    /// What rates are compared with.
    pub(crate) looks: History,
    /// Held by whoever reads more than a probe does: those who ask for thousands of pages at once hold up no probe, which
    /// would have the node restarted.
    pub(crate) turn: Mutex<()>,
    /// This node's own gossip address, which its table does not have.
    pub gossip_addr: SocketAddr,
}
