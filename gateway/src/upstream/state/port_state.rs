//! Options and shared state of the upstream port.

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

/// Options of the upstream port.
pub(crate) struct UpstreamOptions {
    /// This node's ID, sent to agents.
    pub node_id: NodeId,
    /// Flow control and keepalive settings of tunnels.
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
    /// Rebalancing settings.
    pub rebalance: RebalanceConfig,
    /// The workers that tunnels are assigned to.
    pub workers: Arc<Workers>,
    /// Maximum endpoints per tenant on this node, so that one tenant cannot fill other nodes' tables.
    pub per_tenant: usize,
    /// `cluster.max_endpoints_per_node`.
    pub max_endpoints: usize,
    /// Whether this node makes the trace sampling decision.
    pub traces: bool,
    /// How long the requests on a drained Go agent's tunnel may take to finish.
    pub grace_period: Duration,
}

/// State shared by all connections of the port.
pub(crate) struct Shared {
    pub(crate) options: UpstreamOptions,
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<Router>,
    pub(crate) links: Arc<Links>,
    pub(crate) targets: Arc<Targets>,
    pub(crate) snapshot: Current,
    pub(crate) events: Events,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) abort: CancellationToken,
    pub(crate) tunnels: TaskTracker,
    pub(crate) replaced: Reporter,
    pub(crate) sibling_queries: tokio::sync::Semaphore,
    pub(crate) cluster_size: tokio::sync::watch::Sender<usize>,
    /// Notified when the configuration or the plugins have changed.
    pub(crate) reloads: Arc<Reloads>,
}

impl Shared {
    /// Checks that the endpoint's tenant may have another endpoint on this node.
    pub(crate) fn check_tenant_limit(&self, endpoint: &EndpointKey) -> Result<(), Refusal> {
        self.check_tenant_limit_after(endpoint, 0)
    }

    /// Like [`Shared::check_tenant_limit`], if the tenant had `planned` more endpoints.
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
