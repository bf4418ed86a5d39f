//! Port settings: `upstream`, `admin` and `cluster.peer`.

use std::collections::HashSet;

use piko_auth::AuthConfig;
use piko_net::tls::{ClientTlsConfig, ServerTlsConfig};
use piko_units::{BindAddr, Invalid};
use piko_wire::TenantId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConnectionsConfig;
use super::values::bind;

/// Upstream port, for agent tunnels.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UpstreamConfig {
    /// Listen address.
    pub bind_addr: BindAddr,
    /// Advertised address, if it differs from the listen address.
    pub advertise_addr: String,
    /// Agent authentication. A token grants access to the endpoints it names.
    pub auth: AuthConfig,
    /// TLS on this port.
    pub tls: ServerTlsConfig,
    /// Expect a PROXY protocol header (v1 or v2) on connections from `proxy.trusted_proxies`, as `proxy.proxy_protocol`
    /// does. Needed when the load balancer sends it on every port.
    pub proxy_protocol: bool,
    /// Limits on agent connections.
    pub connections: ConnectionsConfig,
    /// Rebalancing, which moves agents to other nodes when this one has more than its share.
    pub rebalance: RebalanceConfig,
    /// Tenants, each with its own keys and endpoint namespace: `{id, auth}`. If any are configured, every agent must
    /// set `connect.tenant_id`. Clients select a tenant through `proxy.tenants` or their token.
    pub tenants: Vec<TenantConfig>,
}

/// Rebalancing of agents across nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RebalanceConfig {
    /// Rebalance when this node exceeds the cluster average by this fraction (0.2 is 20%). 0: disabled.
    pub threshold: f64,
    /// Maximum agents moved per second, as a fraction of the cluster average.
    pub shed_rate: f64,
    /// Do not rebalance while this node has fewer upstreams (listeners of agents) than this.
    pub min_conns: u32,
}

/// Agent settings of one tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantConfig {
    /// Tenant ID, which agents set as `connect.tenant_id`.
    pub id: String,
    /// Authentication of this tenant's agents.
    #[serde(default)]
    pub auth: AuthConfig,
}

/// Admin port, for status, health checks and metrics.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    /// Listen address.
    pub bind_addr: BindAddr,
    /// Advertised address, if it differs from the listen address.
    pub advertise_addr: String,
    /// Authentication of admin requests. A token with `piko.admin: read` cannot run commands.
    pub auth: AuthConfig,
    /// Serve `/health` and `/ready` without a token, even if `auth` has a key.
    pub open_probes: bool,
    /// TLS on this port.
    pub tls: ServerTlsConfig,
    /// Limits on admin connections. A few more are reserved for `/health`, `/ready` and `/metrics`.
    pub connections: ConnectionsConfig,
    /// Additional `Host` values to accept; others are rejected to prevent DNS rebinding. Always accepted: IP addresses,
    /// names without a dot, names under `localhost`, `local` and `internal`, and the host of `advertise_addr`.
    /// `*.example.com` matches all subdomains, and `*` matches any host.
    pub allowed_hosts: Vec<String>,
}

/// Peer port, for requests between nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct PeerConfig {
    /// Listen address. Default: `:8004` with a secret, otherwise `127.0.0.1:8004`.
    pub bind_addr: Option<BindAddr>,
    /// The address that other nodes dial. Default: the bound address, or the host of `cluster.gossip.advertise_addr` when
    /// bound to all interfaces.
    pub advertise_addr: String,
    /// TLS between nodes with your own certificates. Configure it on all nodes or none. Not needed with a cluster
    /// secret, which already authenticates nodes. Without a certificate here, the peer port uses `proxy.tls`.
    pub tls: NodeTlsConfig,
    /// Limits on connections from other nodes.
    pub connections: ConnectionsConfig,
}

/// Server and client TLS for connections between nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NodeTlsConfig {
    /// PEM file with the certificate chain. Reloaded when it changes.
    pub cert: Option<std::path::PathBuf>,
    /// PEM file with the private key.
    pub key: Option<std::path::PathBuf>,
    /// PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
    /// it changes.
    pub client_cas: Option<std::path::PathBuf>,
    /// Client TLS for connecting to other nodes, used when this node's peer port has TLS.
    pub client: ClientTlsConfig,
}

impl Default for UpstreamConfig {
    fn default() -> Self {
        UpstreamConfig {
            bind_addr: bind(":8001"),
            advertise_addr: String::new(),
            auth: AuthConfig::default(),
            tls: ServerTlsConfig::default(),
            proxy_protocol: false,
            connections: ConnectionsConfig::default(),
            rebalance: RebalanceConfig::default(),
            tenants: Vec::new(),
        }
    }
}

impl Default for RebalanceConfig {
    fn default() -> Self {
        RebalanceConfig { threshold: 0.0, shed_rate: 0.005, min_conns: 50 }
    }
}

impl Default for AdminConfig {
    fn default() -> Self {
        AdminConfig {
            bind_addr: bind(":8002"),
            advertise_addr: String::new(),
            auth: AuthConfig::default(),
            open_probes: false,
            tls: ServerTlsConfig::default(),
            connections: ConnectionsConfig::default(),
            allowed_hosts: Vec::new(),
        }
    }
}

impl UpstreamConfig {
    /// Returns the tenants with their parsed IDs. A tenant with an invalid ID, which validation refuses, is skipped.
    pub fn tenants(&self) -> impl Iterator<Item = (TenantId, &AuthConfig)> {
        self.tenants.iter().filter_map(|tenant| Some((tenant.id.parse().ok()?, &tenant.auth)))
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.auth.validate("upstream.auth")?;
        self.tls.validate("upstream.tls")?;
        self.connections.validate("upstream.connections")?;
        self.rebalance.validate()?;
        let mut ids = HashSet::new();
        for (i, tenant) in self.tenants.iter().enumerate() {
            tenant.validate(&format!("upstream.tenants[{i}]"))?;
            if !ids.insert(&tenant.id) {
                return Err(Invalid::new(
                    format!("upstream.tenants[{i}].id"),
                    format!("{:?} is a duplicate", tenant.id),
                ));
            }
        }
        Ok(())
    }
}

impl TenantConfig {
    pub(crate) fn validate(&self, key: &str) -> Result<(), Invalid> {
        let key = |name: &str| format!("{key}.{name}");
        if self.id.is_empty() {
            return Err(Invalid::new(key("id"), "missing tenant id"));
        }
        if let Err(e) = self.id.parse::<TenantId>() {
            return Err(Invalid::new(key("id"), format!("{:?}: {e}", self.id)));
        }
        self.auth.validate(&key("auth"))?;
        if !self.auth.is_enabled() {
            return Err(Invalid::new(key("auth"), "has no key; a tenant's agents need tokens"));
        }
        Ok(())
    }
}

impl RebalanceConfig {
    fn validate(&self) -> Result<(), Invalid> {
        let key = |name: &str| format!("upstream.rebalance.{name}");
        if !(self.threshold >= 0.0 && self.threshold.is_finite()) {
            return Err(Invalid::new(key("threshold"), "cannot be negative"));
        }
        if !(0.0..=1.0).contains(&self.shed_rate) {
            return Err(Invalid::new(key("shed_rate"), "must be from 0 to 1"));
        }
        Ok(())
    }
}

impl AdminConfig {
    pub(super) fn validate(&self) -> Result<(), Invalid> {
        self.auth.validate("admin.auth")?;
        self.connections.validate("admin.connections")?;
        self.tls.validate("admin.tls")
    }
}

impl NodeTlsConfig {
    /// Returns the settings for the server side of peer links.
    pub fn server(&self) -> ServerTlsConfig {
        ServerTlsConfig {
            cert: self.cert.clone(),
            key: self.key.clone(),
            client_cas: self.client_cas.clone(),
        }
    }

    pub(super) fn validate(&self, key: &str) -> Result<(), Invalid> {
        self.server().validate(key)?;
        self.client.validate(&format!("{key}.client"))
    }
}
