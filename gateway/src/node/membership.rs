//! Cluster key, node identity and join options, derived from the configuration.

use std::net::SocketAddr;
use std::path::Path;

use piko_units::{Secret, unix_millis};
use piko_wire::InvalidNode;

use super::error::StartError;
use super::sockets::LocalAddrs;
use crate::cluster::trust::ClusterKey;
use crate::cluster::{self, Identity};
use crate::config::secret;
use crate::config::{Config, advertised};

/// Derives the cluster key from the configured secrets or their files.
pub(super) async fn key(config: &Config) -> Result<Option<ClusterKey>, StartError> {
    let cluster = &config.cluster;
    let key = derive("cluster.secret", cluster.inline_secret(), cluster.secret_file.as_deref()).await?;
    let file = cluster.accepted_secret_file.as_deref();
    let accepted = derive("cluster.accepted_secret", cluster.inline_accepted_secret(), file).await?;
    Ok(key.map(|key| key.accepting(accepted)))
}

/// Derives the key of `cluster.previous_secret`, which is the secret before its last change.
pub(super) async fn previous_key(config: &Config) -> Result<Option<ClusterKey>, StartError> {
    let inline = config.cluster.previous_secret.as_ref().filter(|secret| !secret.is_empty());
    derive("cluster.previous_secret", inline, config.cluster.previous_secret_file.as_deref()).await
}

/// Derives a key from the secret in `file`, or else from `inline`. Errors name the configuration key `key`.
async fn derive(
    key: &str,
    inline: Option<&Secret>,
    file: Option<&Path>,
) -> Result<Option<ClusterKey>, StartError> {
    let (key, text) = match (file, inline) {
        (Some(path), _) => (format!("{key}_file: {}", path.display()), secret::read(path)),
        (None, Some(secret)) => (key.to_owned(), Ok(secret.expose().to_owned())),
        (None, None) => return Ok(None),
    };
    // Key derivation takes a few hundred milliseconds of CPU time.
    let derive = tokio::task::spawn_blocking(move || ClusterKey::derive(&text?));
    let derived = derive.await.map_err(std::io::Error::other)?;
    Ok(Some(derived.map_err(|source| StartError::Secret { key, source })?))
}

/// Builds this node's identity and cluster options.
pub(super) fn options(
    config: &Config,
    bound: &LocalAddrs,
    key: Option<ClusterKey>,
) -> Result<cluster::Options, InvalidNode> {
    let settings = &config.cluster;
    let id = if settings.node_id.is_empty() {
        cluster::node_id(&settings.node_id_prefix)?
    } else {
        settings.node_id.parse()?
    };
    let epoch = unix_millis();
    // The gossip address is the node's memberlist ID, so it must be an IP address.
    let gossip: Option<SocketAddr> = advertised(&settings.gossip.advertise_addr, bound.gossip).parse().ok();
    let identity = Identity {
        id,
        epoch,
        proxy_addr: advertised(&config.proxy.advertise_addr, bound.proxy),
        admin_addr: advertised(&config.admin.advertise_addr, bound.admin),
        peer_addr: advertised_peer_addr(&settings.peer.advertise_addr, bound.peer, gossip),
    };
    Ok(cluster::Options {
        identity,
        bind: bound.gossip,
        advertise: gossip,
        join: settings.join.clone(),
        join_balancer: Some(settings.join_balancer.clone()).filter(|name| !name.is_empty()),
        join_timeout: settings.join_timeout.into(),
        abort_if_join_fails: settings.abort_if_join_fails,
        key,
        insecure: settings.insecure,
        max_nodes: settings.max_nodes,
        max_endpoints: settings.max_endpoints_per_node,
        gossip_interval: settings.gossip.interval.into(),
        max_packet_size: settings.gossip.max_packet_size,
    })
}

/// Returns the address to advertise for the peer port. It defaults to the IP address of `gossip`, because on a host
/// with several networks, that is the one that other nodes can reach.
fn advertised_peer_addr(configured: &str, bound: SocketAddr, gossip: Option<SocketAddr>) -> String {
    if let Some(gossip) = gossip
        && configured.is_empty()
        && bound.ip().is_unspecified()
        && (bound.is_ipv6() || gossip.is_ipv4())
    {
        return SocketAddr::new(gossip.ip(), bound.port()).to_string();
    }
    advertised(configured, bound)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn the_peer_address_defaults_to_the_gossip_host() {
        let peer_addr = |gossip: &str, peer: &str, bound: &str| {
            let mut config = Config::default();
            config.cluster.gossip.advertise_addr = gossip.into();
            config.cluster.peer.advertise_addr = peer.into();
            let local = "127.0.0.1:1".parse().unwrap();
            let peer = bound.parse().unwrap();
            let bound = LocalAddrs { proxy: local, upstream: local, admin: local, gossip: local, peer };
            options(&config, &bound, None).unwrap().identity.peer_addr
        };
        assert_eq!(peer_addr("fd00::5", "", "[::]:8004"), "[fd00::5]:8004");
        assert_eq!(peer_addr("192.0.2.5:9003", "", "0.0.0.0:8004"), "192.0.2.5:8004");
        assert_eq!(peer_addr("fd00::5", "node.example:1", "[::]:8004"), "node.example:1");
        assert_eq!(peer_addr("fd00::5", "", "192.0.2.6:8004"), "192.0.2.6:8004");
    }
}
