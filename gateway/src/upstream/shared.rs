//! What the upstream port's connections share, and what is known of an agent that asks for a tunnel.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use piko_auth::{AdmittedRequest, Guard};
use piko_tunnel::Settings;
use piko_wire::{NodeId, TenantId};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::lanes::BundleName;
use super::replaced::Reporter;
use super::tunnels::Tunnels;
use crate::config::{Config, ProxyTenantConfig, PublicUrl, RebalanceConfig, TrustedProxies};
use crate::metrics::Metrics;
use crate::route::registry::Registry;
use crate::route::target::Targets;
use crate::tls::Acceptor;
use crate::workers::Workers;

/// What the upstream port needs to know.
pub(crate) struct UpstreamOptions {
    /// This node's id, told to agents.
    pub node_id: NodeId,
    /// Windows and liveness of tunnels.
    pub tunnel: Settings,
    /// Who may open tunnels, and what agents are told.
    pub admission: ArcSwap<Admission>,
    /// TLS of the port, or none.
    pub(crate) tls: Acceptor,
    /// The tunnels there are.
    pub(crate) tunnels: Arc<Tunnels>,
    /// When agents are sent to other nodes.
    pub rebalance: RebalanceConfig,
    /// The threads that tunnels are dealt out to.
    pub workers: Arc<Workers>,
    /// Endpoints that one tenant may have on this node: other nodes take so many of it, and its others need room as well.
    pub per_tenant: usize,
    /// Does this node decide which requests are traced?
    pub traces: bool,
}

/// Who may open tunnels, and what agents are told. Replaced whole when the configuration is read again: tunnels that are
/// open stay.
pub(crate) struct Admission {
    /// Checks agents' tokens, and says whose endpoints they may listen on.
    pub auth: Arc<Guard>,
    /// How clients reach endpoints (`proxy.public_url`, else `proxy.domains`), for agents to show.
    pub public: Option<PublicUrl>,
    /// The first domain of each tenant that has one.
    pub domains: HashMap<TenantId, String>,
    /// Load balancers whose connections start with a PROXY protocol header.
    pub balancers: TrustedProxies,
}

impl Admission {
    /// As the configuration says, and by these keys.
    pub(crate) fn new(config: &Config, auth: Arc<Guard>) -> Admission {
        let Config { proxy, upstream, .. } = config;
        let balancers = if upstream.proxy_protocol { &proxy.trusted_proxies[..] } else { &[] };
        let balancers = TrustedProxies::parse(balancers).unwrap_or_default();
        let domain =
            |(id, tenant): (TenantId, &ProxyTenantConfig)| Some((id, tenant.domains.first()?.clone()));
        Admission {
            auth,
            public: proxy.public(),
            domains: proxy.tenants().filter_map(domain).collect(),
            balancers,
        }
    }
}

/// What all connections of the port share.
pub(super) struct Shared {
    pub(super) options: UpstreamOptions,
    pub(super) registry: Arc<Registry>,
    pub(super) targets: Arc<Targets>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) cut: CancellationToken,
    pub(super) tunnels: TaskTracker,
    pub(super) replaced: Reporter,
}

/// An agent that asks for a tunnel.
pub(super) struct Agent {
    pub(super) addr: SocketAddr,
    pub(super) id: String,
    /// The version that it says it is of.
    pub(super) version: Option<String>,
    /// The tenant and the endpoints that its token is good for.
    pub(super) admitted: AdmittedRequest,
    /// The name it asks for more lanes by.
    pub(super) bundle: BundleName,
}
