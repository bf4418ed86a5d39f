//! Listening sockets. All are bound before any is served, so a node never starts partially.

use std::net::{SocketAddr, TcpListener};

use piko_net::socket::{BoundSocket, listen};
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
    pub(super) traffic: TrafficSockets,
    pub(super) admin: TcpListener,
    pub(super) peer: TcpListener,
}

/// The sockets for clients and agents. They are bound but do not listen yet, so they refuse connections and a load
/// balancer tries another node.
pub(super) struct TrafficSockets {
    pub(super) proxy: PendingSocket,
    pub(super) upstream: PendingSocket,
    pub(super) redirect: Option<PendingSocket>,
}

/// A socket that does not listen yet, with its configuration key.
pub(super) struct PendingSocket {
    key: &'static str,
    addr: BindAddr,
    socket: BoundSocket,
}

impl PendingSocket {
    fn bind(key: &'static str, addr: &BindAddr) -> Result<PendingSocket, StartError> {
        let socket = BoundSocket::bind(addr.socket()).map_err(|source| failed(key, addr, source))?;
        Ok(PendingSocket { key, addr: addr.clone(), socket })
    }

    pub(super) fn listen(self) -> Result<TcpListener, StartError> {
        self.socket.listen().map_err(|source| failed(self.key, &self.addr, source))
    }
}

impl Sockets {
    /// Binds every TCP port, or none.
    pub(super) fn bind(config: &Config) -> Result<Sockets, StartError> {
        let proxy = PendingSocket::bind("proxy.bind_addr", &config.proxy.bind_addr)?;
        let upstream = PendingSocket::bind("upstream.bind_addr", &config.upstream.bind_addr)?;
        let admin = bind("admin.bind_addr", &config.admin.bind_addr)?;
        let peer = bind("cluster.peer.bind_addr", &config.cluster.peer_bind())?;
        let redirect = config.proxy.redirect_bind_addr.as_ref();
        let redirect =
            redirect.map(|addr| PendingSocket::bind("proxy.redirect_bind_addr", addr)).transpose()?;

        let gossip = &config.cluster.gossip_bind();
        // Gossip binds its own sockets later. Probe them here for a better error message.
        bind("cluster.gossip.bind_addr", gossip)?;
        std::net::UdpSocket::bind(gossip.socket()).map_err(|source| StartError::Bind {
            key: "cluster.gossip.bind_addr",
            addr: format!("{gossip} (UDP)"),
            source,
        })?;
        Ok(Sockets { traffic: TrafficSockets { proxy, upstream, redirect }, admin, peer })
    }

    pub(super) fn addrs(&self, gossip: SocketAddr) -> std::io::Result<LocalAddrs> {
        Ok(LocalAddrs {
            proxy: self.traffic.proxy.socket.local_addr()?,
            upstream: self.traffic.upstream.socket.local_addr()?,
            admin: self.admin.local_addr()?,
            peer: self.peer.local_addr()?,
            gossip,
        })
    }
}

fn bind(key: &'static str, addr: &BindAddr) -> Result<TcpListener, StartError> {
    listen(addr.socket()).map_err(|source| failed(key, addr, source))
}

fn failed(key: &'static str, addr: &BindAddr, source: std::io::Error) -> StartError {
    StartError::Bind { key, addr: addr.to_string(), source }
}
