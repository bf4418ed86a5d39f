//! Listening sockets. All are bound before any is served, so a node never starts partially.

use std::net::{SocketAddr, TcpListener};

use piko_net::socket::listen;
use piko_units::BindAddr;

use super::error::StartError;
use crate::config::Config;

/// The addresses a node is bound to.
#[derive(Debug, Clone, Copy)]
pub struct LocalAddrs {
    /// The proxy port, for clients.
    pub proxy: SocketAddr,
    /// The upstream port, for agents.
    pub upstream: SocketAddr,
    /// The admin port, for operators and probes.
    pub admin: SocketAddr,
    /// The gossip port, UDP and TCP.
    pub gossip: SocketAddr,
    /// The peer port, for requests from other nodes.
    pub peer: SocketAddr,
}

/// The bound TCP sockets, not yet served.
pub(super) struct Sockets {
    pub(super) proxy: TcpListener,
    pub(super) upstream: TcpListener,
    pub(super) admin: TcpListener,
    pub(super) peer: TcpListener,
    pub(super) redirect: Option<TcpListener>,
}

impl Sockets {
    /// Binds every TCP port, or none.
    pub(super) fn bind(config: &Config) -> Result<Sockets, StartError> {
        let proxy = bind("proxy.bind_addr", &config.proxy.bind_addr)?;
        let upstream = bind("upstream.bind_addr", &config.upstream.bind_addr)?;
        let admin = bind("admin.bind_addr", &config.admin.bind_addr)?;
        let peer = bind("cluster.peer.bind_addr", &config.cluster.peer_bind())?;
        let redirect = config.proxy.redirect_bind_addr.as_ref();
        let redirect = redirect.map(|addr| bind("proxy.redirect_bind_addr", addr)).transpose()?;
        let gossip = &config.cluster.gossip_bind();
        // Gossip binds its own sockets later. Probe them here for a better error message.
        bind("cluster.gossip.bind_addr", gossip)?;
        std::net::UdpSocket::bind(gossip.socket()).map_err(|source| StartError::Bind {
            key: "cluster.gossip.bind_addr",
            addr: format!("{gossip} (UDP)"),
            source,
        })?;
        Ok(Sockets { proxy, upstream, admin, peer, redirect })
    }

    pub(super) fn addrs(&self, gossip: SocketAddr) -> std::io::Result<LocalAddrs> {
        Ok(LocalAddrs {
            proxy: self.proxy.local_addr()?,
            upstream: self.upstream.local_addr()?,
            admin: self.admin.local_addr()?,
            peer: self.peer.local_addr()?,
            gossip,
        })
    }
}

fn bind(key: &'static str, addr: &BindAddr) -> Result<TcpListener, StartError> {
    listen(addr.socket()).map_err(|source| StartError::Bind { key, addr: addr.to_string(), source })
}
