//! Cluster settings: `cluster`.

use std::net::IpAddr;
use std::path::PathBuf;

use piko_units::{BindAddr, HumanDuration, Invalid, Secret};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::PeerConfig;
use super::secret;
use super::values::bind;

/// Cluster settings.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// This node's ID. Default: `node_id_prefix` plus seven random characters, regenerated at every start.
    pub node_id: String,
    /// Prefix of the generated node ID.
    pub node_id_prefix: String,
    /// Nodes to join, as `host` or `host:port`. A name may resolve to several addresses and is re-resolved
    /// periodically. Use the same list on every node: a node that restarts with an empty list reports ready before it
    /// has discovered the others.
    pub join: Vec<String>,
    /// A load balancer for the gossip port (TCP) of all nodes, ready or not, as `host` or `host:port`. The initial join
    /// uses it in addition to `join`, so that outdated DNS responses do not delay it. It must pick a node for each
    /// connection: a node that reaches only itself serves alone.
    pub join_balancer: String,
    /// Timeout for the initial join.
    pub join_timeout: HumanDuration,
    /// Exit if no node is joined within `join_timeout`. If false, the node serves alone and keeps retrying, which the
    /// last remaining node of a cluster needs.
    pub abort_if_join_fails: bool,
    /// Secret shared by all nodes, at least 16 bytes. It encrypts and authenticates traffic between nodes. Generate one
    /// with `openssl rand -base64 32`.
    pub secret: Option<Secret>,
    /// File that contains the secret.
    pub secret_file: Option<PathBuf>,
    /// A second secret that this node accepts and decrypts with, but does not send with. It lets the secret rotate node by
    /// node: accept the new one, swap the two, then drop the old one.
    pub accepted_secret: Option<Secret>,
    /// File that contains `accepted_secret`.
    pub accepted_secret_file: Option<PathBuf>,
    /// The secret before its last change. It only decrypts the certificates in `data_dir`, and can be removed once the
    /// node has started with it.
    pub previous_secret: Option<Secret>,
    /// File that contains `previous_secret`.
    pub previous_secret_file: Option<PathBuf>,
    /// Accept nodes on other machines without a secret. Anyone who can reach the gossip or peer port can then join,
    /// receive traffic and bypass `proxy.auth`. Use only on an isolated network.
    pub insecure: bool,
    /// Maximum number of other nodes, including those that left within the last hour. Further nodes are rejected.
    pub max_nodes: usize,
    /// Maximum number of endpoints accepted from each other node. Each uses about 250 bytes of memory. This node does
    /// not route to endpoints beyond the limit. One tenant may use a quarter of the limit on a node.
    pub max_endpoints_per_node: usize,
    /// Gossip port, for cluster membership.
    pub gossip: GossipConfig,
    /// Peer port, for requests between nodes.
    pub peer: PeerConfig,
}

/// Gossip settings.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct GossipConfig {
    /// Listen address, TCP and UDP. Default: `:8003` with a secret, otherwise `127.0.0.1:8003`.
    pub bind_addr: Option<BindAddr>,
    /// Address advertised to other nodes, if it differs from the listen address.
    pub advertise_addr: String,
    /// Interval at which membership changes are gossiped.
    pub interval: HumanDuration,
    /// Maximum UDP packet size in bytes.
    pub max_packet_size: u16,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        ClusterConfig {
            node_id: String::new(),
            node_id_prefix: String::new(),
            join: Vec::new(),
            join_balancer: String::new(),
            join_timeout: HumanDuration::secs(60),
            abort_if_join_fails: true,
            secret: None,
            secret_file: None,
            accepted_secret: None,
            accepted_secret_file: None,
            previous_secret: None,
            previous_secret_file: None,
            insecure: false,
            max_nodes: 256,
            max_endpoints_per_node: 200_000,
            gossip: GossipConfig::default(),
            peer: PeerConfig::default(),
        }
    }
}

impl ClusterConfig {
    /// Returns the listen address of the gossip port. Without a secret or `insecure`, it defaults to loopback.
    pub fn gossip_bind(&self) -> BindAddr {
        self.bind(self.gossip.bind_addr.as_ref(), 8003)
    }

    /// Returns the listen address of the peer port. Without a secret or `insecure`, it defaults to loopback.
    pub fn peer_bind(&self) -> BindAddr {
        self.bind(self.peer.bind_addr.as_ref(), 8004)
    }

    /// Defaults to loopback without a secret, because peers cannot be authenticated.
    fn bind(&self, configured: Option<&BindAddr>, default_port: u16) -> BindAddr {
        let loopback = |port| bind(&format!("127.0.0.1:{port}"));
        match configured {
            Some(addr) if self.is_confined(addr) => loopback(addr.socket().port()),
            Some(addr) => addr.clone(),
            None if self.is_open() => bind(&format!(":{default_port}")),
            None => loopback(default_port),
        }
    }

    fn is_open(&self) -> bool {
        self.has_secret() || self.insecure
    }

    /// Whether to bind `addr` to loopback instead. This keeps the first release's default file, which has `secret: ""`
    /// with `:8003` and `:8004`, working as a single node.
    fn is_confined(&self, addr: &BindAddr) -> bool {
        self.secret.is_some() && !self.is_open() && addr.to_string().starts_with(':')
    }

    pub(super) fn warning(&self) -> Option<String> {
        let mut addrs = self.gossip.bind_addr.iter().chain(&self.peer.bind_addr);
        addrs.any(|addr| self.is_confined(addr)).then(|| {
            "cluster.secret: is empty, so the gossip and peer ports listen on 127.0.0.1 only; for nodes on other \
             machines, set cluster.secret or cluster.secret_file"
                .to_owned()
        })
    }

    /// Returns whether `secret` or `secret_file` is set. The file is not read until the node starts.
    pub fn has_secret(&self) -> bool {
        self.inline_secret().is_some() || self.secret_file.is_some()
    }

    /// `secret`, unless it is empty.
    pub(crate) fn inline_secret(&self) -> Option<&Secret> {
        self.secret.as_ref().filter(|secret| !secret.is_empty())
    }

    /// `accepted_secret`, unless it is empty.
    pub(crate) fn inline_accepted_secret(&self) -> Option<&Secret> {
        self.accepted_secret.as_ref().filter(|secret| !secret.is_empty())
    }

    /// Returns the maximum number of endpoints per tenant on this node. It is a quarter of `max_endpoints_per_node`,
    /// which leaves room for other tenants in the other nodes' tables.
    pub fn max_endpoints_per_tenant(&self) -> usize {
        self.max_endpoints_per_node.div_ceil(4)
    }

    pub(super) fn validate(&self) -> Result<(), Invalid> {
        let invalid = |key: &str, message: String| Err(Invalid::new(format!("cluster.{key}"), message));
        if !self.node_id.is_empty() && !self.node_id_prefix.is_empty() {
            return invalid("node_id_prefix", "cannot be set together with cluster.node_id".into());
        }
        if !self.join_balancer.is_empty() && self.join.is_empty() {
            return invalid("join_balancer", "requires cluster.join, which heals partitions".into());
        }
        if self.previous_secret.is_some() && self.previous_secret_file.is_some() {
            return invalid(
                "previous_secret_file",
                "cannot be set together with cluster.previous_secret".into(),
            );
        }
        for (key, inline, file) in [
            ("secret", self.inline_secret(), &self.secret_file),
            ("accepted_secret", self.inline_accepted_secret(), &self.accepted_secret_file),
        ] {
            let used = if file.is_some() { format!("{key}_file") } else { key.to_owned() };
            if inline.is_some() && file.is_some() {
                return invalid(&used, format!("cannot be set together with cluster.{key}"));
            }
            if (inline.is_some() || file.is_some()) && !self.has_secret() {
                return invalid(&used, "requires cluster.secret or cluster.secret_file".into());
            }
            if let Some(Err(e)) = inline.map(|secret| secret::check(secret.expose())) {
                return invalid(key, e.to_string());
            }
        }
        let gossip = &self.gossip.advertise_addr;
        // This is the node's memberlist ID, so it must be an IP address. The port is optional.
        if !gossip.is_empty() && ip(gossip).is_none() {
            let message = format!(
                "{gossip:?} is not an IP address; expected a value like 10.0.0.1, 10.0.0.1:8003 or [fd00::1]:8003"
            );
            return invalid("gossip.advertise_addr", message);
        }
        let id = format!("{}{}", self.node_id, self.node_id_prefix);
        if id.len() > 64 || !id.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')) {
            let key = if self.node_id.is_empty() { "node_id_prefix" } else { "node_id" };
            return invalid(key, "must be at most 64 letters, digits and - _ .".into());
        }
        if !(512..=1472).contains(&self.gossip.max_packet_size) {
            return invalid("gossip.max_packet_size", "must be from 512 to 1472".into());
        }
        for (key, value) in
            [("max_nodes", self.max_nodes), ("max_endpoints_per_node", self.max_endpoints_per_node)]
        {
            if value == 0 {
                return invalid(key, "must be more than 0".into());
            }
        }
        self.peer.tls.validate("cluster.peer.tls")?;
        if self.is_open() { Ok(()) } else { self.require_loopback() }
    }

    /// Rejects non-loopback addresses: without a secret, anyone who can reach the node can join the cluster.
    fn require_loopback(&self) -> Result<(), Invalid> {
        let refuse = |key: &str, what: String| {
            let message = format!(
                "{what}, and without a secret anyone who can connect can join, receive traffic and bypass \
                 proxy.auth. Set cluster.secret or cluster.secret_file on all nodes (generate one with \
                 `openssl rand -base64 32`), or set cluster.insecure: true on an isolated network"
            );
            Err(Invalid::new(format!("cluster.{key}"), message))
        };
        let binds = [("gossip.bind_addr", &self.gossip.bind_addr), ("peer.bind_addr", &self.peer.bind_addr)];
        for (key, addr) in binds {
            if let Some(addr) = addr
                && !addr.socket().ip().is_loopback()
                && !self.is_confined(addr)
            {
                return refuse(key, format!("{addr} is reachable from other machines"));
            }
        }
        let named = [
            ("join_balancer", &self.join_balancer),
            ("gossip.advertise_addr", &self.gossip.advertise_addr),
            ("peer.advertise_addr", &self.peer.advertise_addr),
        ];
        let joined = self.join.iter().map(|addr| ("join", addr));
        for (key, addr) in named.into_iter().chain(joined) {
            if !addr.is_empty() && !is_this_machine(addr) {
                return refuse(key, format!("{addr} is not a loopback address"));
            }
        }
        Ok(())
    }
}

/// Parses `10.0.0.1`, `10.0.0.1:8003`, `fd00::1`, `[fd00::1]` or `[fd00::1]:8003`. Returns `None` for a host name.
fn ip(addr: &str) -> Option<IpAddr> {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    let parse = |text: &str| text.trim_matches(['[', ']']).parse().ok();
    parse(addr).or_else(|| parse(host))
}

/// The only name accepted is `localhost` (RFC 6761). Any other could resolve to any address.
fn is_this_machine(addr: &str) -> bool {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    host.eq_ignore_ascii_case("localhost") || ip(addr).is_some_and(|ip| ip.is_loopback())
}

impl Default for GossipConfig {
    fn default() -> Self {
        GossipConfig {
            bind_addr: None,
            advertise_addr: String::new(),
            interval: HumanDuration::millis(100),
            max_packet_size: 1400,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn with(edit: impl FnOnce(&mut ClusterConfig)) -> ClusterConfig {
        let mut config = ClusterConfig::default();
        edit(&mut config);
        config
    }

    #[test]
    fn without_a_secret_only_loopback_is_allowed() {
        let bare = ClusterConfig::default();
        bare.validate().unwrap();
        assert_eq!(bare.gossip_bind().to_string(), "127.0.0.1:8003");
        assert_eq!(bare.peer_bind().to_string(), "127.0.0.1:8004");
        type Edit = fn(&mut ClusterConfig);
        let non_loopback: [(&str, Edit); 9] = [
            ("gossip.bind_addr", |c| c.gossip.bind_addr = Some(bind(":8003"))),
            ("gossip.bind_addr", |c| c.gossip.bind_addr = Some(bind("[::]:8003"))),
            ("peer.bind_addr", |c| c.peer.bind_addr = Some(bind("10.0.0.1:8004"))),
            ("gossip.advertise_addr", |c| c.gossip.advertise_addr = "10.0.0.1".into()),
            ("peer.advertise_addr", |c| c.peer.advertise_addr = "piko.example.com:8004".into()),
            ("join", |c| c.join = vec!["localhost".into(), "10.0.0.2:8003".into()]),
            ("join", |c| c.join = vec!["piko-1".into()]),
            ("join", |c| c.join = vec!["localhost.example.com".into()]),
            ("join", |c| c.join = vec!["[fd00::1]:8003".into()]),
        ];
        for (key, edit) in non_loopback {
            let refused = with(edit).validate().unwrap_err();
            assert_eq!(refused.key, format!("cluster.{key}"));
            assert!(
                refused.message.contains("cluster.secret") && refused.message.contains("cluster.insecure")
            );
            with(|c| (edit(c), c.insecure = true).1).validate().unwrap();
            with(|c| (edit(c), c.secret = Some("a secret of the tests".to_owned().into())).1)
                .validate()
                .unwrap();
            with(|c| (edit(c), c.secret_file = Some("/some/file".into())).1).validate().unwrap();
        }
        let near = with(|c| {
            c.join =
                ["localhost", "localhost:1", "127.0.0.9", "[::1]:8003", "::1"].map(str::to_owned).to_vec();
            c.gossip.bind_addr = Some(bind("[::1]:8003"));
        });
        near.validate().unwrap();
        for open in [with(|c| c.insecure = true), with(|c| c.secret_file = Some("/some/file".into()))] {
            assert_eq!((open.gossip_bind(), open.peer_bind()), (bind(":8003"), bind(":8004")));
        }
    }

    #[test]
    fn an_empty_secret_keeps_the_cluster_ports_on_loopback() {
        let mut config = with(|c| {
            c.secret = Some(Secret::default());
            c.gossip.bind_addr = Some(bind(":7003"));
            c.peer.bind_addr = Some(bind(":7004"));
        });
        config.validate().unwrap();
        assert_eq!(
            (config.gossip_bind(), config.peer_bind()),
            (bind("127.0.0.1:7003"), bind("127.0.0.1:7004"))
        );
        assert!(config.warning().unwrap().contains("127.0.0.1 only"));
        config.join = vec!["10.0.0.2".into()];
        assert_eq!(config.validate().unwrap_err().key, "cluster.join");
        config.secret_file = Some("/some/file".into());
        config.validate().unwrap();
        assert_eq!((config.gossip_bind(), config.warning()), (bind(":7003"), None));
    }

    #[test]
    fn join_balancer_requires_join_and_a_secret() {
        let mut config = with(|c| c.join_balancer = "piko-join".into());
        assert!(config.validate().unwrap_err().message.contains("requires cluster.join"));
        config.join = vec!["localhost".into()];
        assert_eq!(config.validate().unwrap_err().key, "cluster.join_balancer");
        config.secret_file = Some("/some/file".into());
        config.validate().unwrap();
    }

    #[test]
    fn accepted_secret_is_checked_like_the_secret_and_requires_it() {
        let mut config = with(|c| c.accepted_secret_file = Some("/new".into()));
        assert!(config.validate().unwrap_err().message.contains("requires cluster.secret"));
        config.secret_file = Some("/old".into());
        config.validate().unwrap();
        config.accepted_secret = Some("short".to_owned().into());
        assert_eq!(config.validate().unwrap_err().key, "cluster.accepted_secret_file");
        config.accepted_secret_file = None;
        assert_eq!(config.validate().unwrap_err().key, "cluster.accepted_secret");
    }

    #[test]
    fn short_secret_is_rejected() {
        for short in [" ", "x", "fifteen bytes.."] {
            let refused = with(|c| c.secret = Some(short.to_owned().into())).validate().unwrap_err();
            assert_eq!(refused.key, "cluster.secret", "{short:?}");
        }
    }
}
