//! The options and the shared state of the upstream port.

use std::sync::Arc;
use std::time::Duration;

use piko_policy::share::has_room;
use piko_tunnel::Settings;
use piko_wire::{EndpointKey, NodeId};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::reloads::Reloads;
use crate::config::RebalanceConfig;
use crate::dynamic::Dynamic;
use crate::events::Events;
use crate::metrics::Metrics;
use crate::replicated::certificates::Certificates;
use crate::replicated::reservations::{Refusal, Reservations};
use crate::replicated::revocation::Revocations;
use crate::route::registry::Registry;
use crate::route::target::Targets;
use crate::route::{Links, Router};
use crate::runtime::tls::Acceptor;
use crate::runtime::workers::Workers;
use crate::snapshot::Current;
use crate::upstream::inventory::{Reporter, Tunnels};

/// The options of the upstream port.
pub(crate) struct UpstreamOptions {
    /// This node's ID, which agents are sent.
    pub node_id: NodeId,
    /// The flow control and keepalive settings of tunnels.
    pub tunnel: Settings,
    /// The port's TLS acceptor.
    pub(crate) tls: Acceptor,
    /// The open tunnels.
    pub(crate) tunnels: Arc<Tunnels>,
    /// The source of dynamic tenants.
    pub(crate) dynamic: Option<Arc<Dynamic>>,
    /// The revoked tokens, whose tunnels close.
    pub(crate) revocations: Arc<Revocations>,
    /// The custom domains and public ports.
    pub(crate) reservations: Arc<Reservations>,
    /// The certificates of the proxy port. A simulated node has none.
    pub(crate) certificates: Option<Arc<Certificates>>,
    /// The settings for rebalancing.
    pub rebalance: RebalanceConfig,
    /// The workers that tunnels are assigned to.
    pub workers: Arc<Workers>,
    /// The maximum number of endpoints per tenant on this node, so that one tenant cannot fill other nodes' tables.
    pub per_tenant: usize,
    /// The value of `cluster.max_endpoints_per_node`.
    pub max_endpoints: usize,
    /// Whether this node makes the trace sampling decision.
    pub traces: bool,
    /// How long the requests on a drained Go agent's tunnel may take to finish.
    pub grace_period: Duration,
}

/// The state that all connections of the port share.
pub(crate) struct PortState {
    pub(crate) options: UpstreamOptions,
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<Router>,
    pub(crate) links: Arc<Links>,
    pub(crate) targets: Arc<Targets>,
    pub(crate) snapshot: Current,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
    /// The token that is canceled when the port stops, which closes all of its connections at once.
    pub(crate) abort: CancellationToken,
    /// The tasks that run connections after their 101. A drain waits for them.
    pub(crate) tasks: TaskTracker,
    pub(crate) replaced: Reporter,
    /// The permits for asking other nodes about a listener's siblings.
    pub(crate) sibling_queries: tokio::sync::Semaphore,
    /// The number of active nodes, which agents are sent.
    pub(crate) cluster_size: tokio::sync::watch::Sender<usize>,
    /// The channel that is notified when the configuration or the plugins have changed.
    pub(crate) reloads: Arc<Reloads>,
}

impl PortState {
    /// Checks that the endpoint's tenant may have another endpoint on this node.
    pub(crate) fn check_tenant_limit(&self, endpoint: &EndpointKey) -> Result<(), Refusal> {
        self.check_tenant_limit_after(endpoint, 0)
    }

    /// Checks that the endpoint's tenant could have another endpoint on this node if it had `planned` more already.
    pub(crate) fn check_tenant_limit_after(
        &self,
        endpoint: &EndpointKey,
        planned: usize,
    ) -> Result<(), Refusal> {
        let Some(tenant) = self.router.tenancy.share_of(&endpoint.tenant) else { return Ok(()) };
        let max = self.options.per_tenant;
        let (held, used) = self.registry.tenant_endpoints(tenant);
        if tenant.is_some() && held + planned >= max {
            return Err(("too_many_listeners", format!("a tenant has at most {max} endpoints on a node")));
        }
        if !has_room(held + planned, used + planned, self.options.max_endpoints) {
            return Err((
                "too_many_listeners",
                "this tenant has used up its share of cluster.max_endpoints_per_node".into(),
            ));
        }
        Ok(())
    }
}
