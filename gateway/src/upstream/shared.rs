//! Options and shared state of the upstream port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use piko_auth::Guard;
use piko_tunnel::Settings;
use piko_wire::{EndpointKey, NodeId};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::addresses::Addresses;
use super::grant::Grant;
use super::lanes::BundleName;
use super::protocols::ProtocolRules;
use super::reloads::Reloads;
use super::replaced::Reporter;
use super::tunnels::Tunnels;
use crate::config::{Config, ListenerTrustWarning, RebalanceConfig, TrustedProxies};
use crate::events::{Event, Events};
use crate::metrics::Metrics;
use crate::plugins::Plugins;
use crate::proxy::Rules;
use crate::replicated::reservations::{Refusal, Reservations};
use crate::replicated::revocation::Revocations;
use crate::route::registry::Registry;
use crate::route::target::{Kind, Targets, agent_key};
use crate::runtime::tls::Acceptor;
use crate::runtime::workers::Workers;

/// Options of the upstream port.
pub(crate) struct UpstreamOptions {
    /// This node's ID, sent to agents.
    pub node_id: NodeId,
    /// Flow control and keepalive settings of tunnels.
    pub tunnel: Settings,
    /// The reloadable settings.
    pub admission: ArcSwap<Admission>,
    /// The port's TLS acceptor.
    pub(crate) tls: Acceptor,
    /// The open tunnels.
    pub(crate) tunnels: Arc<Tunnels>,
    /// The revoked tokens, whose tunnels close.
    pub(crate) revocations: Arc<Revocations>,
    /// The custom domains and public ports.
    pub(crate) reservations: Arc<Reservations>,
    /// Rebalancing settings.
    pub rebalance: RebalanceConfig,
    /// The workers that tunnels are assigned to.
    pub workers: Arc<Workers>,
    /// Maximum endpoints per tenant on this node, so that one tenant cannot fill other nodes' tables.
    pub per_tenant: usize,
    /// Whether this node makes the trace sampling decision.
    pub traces: bool,
    /// How long the requests on a drained Go agent's tunnel may take to finish.
    pub grace_period: Duration,
}

/// The upstream port's reloadable settings. A reload replaces them as a whole and closes no tunnel.
pub(crate) struct Admission {
    /// Verifies agents' tokens and determines which endpoints they may listen on.
    pub auth: Arc<Guard>,
    /// The public addresses of listeners, for agents to display.
    pub addresses: Addresses,
    /// Load balancers whose connections start with a PROXY protocol header.
    pub load_balancers: TrustedProxies,
    /// The protocols that Go agents are served for.
    pub protocols: ProtocolRules,
    /// Logged when a listener's IP list depends on the default `proxy.trusted_proxies`.
    pub trust_warning: ListenerTrustWarning,
}

impl Admission {
    pub(crate) fn new(config: &Config, auth: Arc<Guard>) -> Admission {
        let Config { proxy, upstream, .. } = config;
        let load_balancers = if upstream.proxy_protocol { &proxy.trusted_proxies[..] } else { &[] };
        let load_balancers = TrustedProxies::parse(load_balancers).unwrap_or_default();
        Admission {
            auth,
            addresses: Addresses::new(proxy),
            load_balancers,
            protocols: ProtocolRules::new(proxy),
            trust_warning: ListenerTrustWarning::new(proxy),
        }
    }
}

/// State shared by all connections of the port.
pub(super) struct Shared {
    pub(super) options: UpstreamOptions,
    pub(super) registry: Arc<Registry>,
    pub(super) targets: Arc<Targets>,
    pub(super) plugins: Arc<Plugins>,
    pub(super) rules: Arc<ArcSwap<Rules>>,
    pub(super) events: Events,
    pub(super) metrics: Arc<Metrics>,
    pub(super) abort: CancellationToken,
    pub(super) tunnels: TaskTracker,
    pub(super) replaced: Reporter,
    /// Notified when the configuration or the plugins have changed.
    pub(super) reloads: Arc<Reloads>,
}

impl Shared {
    /// Checks that the endpoint's tenant may have another endpoint on this node.
    pub(super) fn check_tenant_limit(&self, endpoint: &EndpointKey) -> Result<(), Refusal> {
        let max = self.options.per_tenant;
        if endpoint.tenant.as_ref().is_some_and(|tenant| self.registry.tenant_endpoints(tenant) >= max) {
            return Err(("too_many_listeners", format!("a tenant has at most {max} endpoints on a node")));
        }
        Ok(())
    }
}

/// An authenticated agent.
pub(super) struct Agent {
    pub(super) addr: SocketAddr,
    pub(super) id: String,
    /// The version that it reports.
    pub(super) version: Option<String>,
    /// The tenant and endpoints that its token grants.
    pub(super) admitted: Grant,
    /// The name under which it adds lanes.
    pub(super) bundle: BundleName,
}

impl Agent {
    pub(super) fn kind(&self) -> Kind {
        let (agent_id, version) = (self.id.clone(), self.version.clone());
        Kind::Agent { addr: self.addr, agent_id, key: agent_key(&self.id), version }
    }

    pub(super) fn connected(&self) -> Event {
        Event::AgentConnected {
            agent_id: self.id.clone(),
            addr: self.addr,
            tenant: self.tenant(),
            subject: self.subject(),
        }
    }

    pub(super) fn disconnected(&self, reason: String) -> Event {
        Event::AgentDisconnected {
            agent_id: self.id.clone(),
            addr: self.addr,
            tenant: self.tenant(),
            subject: self.subject(),
            reason,
        }
    }

    fn tenant(&self) -> Option<String> {
        self.admitted.tenant.as_ref().map(ToString::to_string)
    }

    fn subject(&self) -> Option<String> {
        Some(self.admitted.claims()?.subject()?.to_owned())
    }
}
