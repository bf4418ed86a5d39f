//! The file descriptors of clients, which the proxy port shares with the public ports.

use std::sync::Arc;

use piko_net::fd_limit::ClientShares;
use piko_net::{Counts, Limiter, LimiterConfig, Port};
use tokio::sync::Semaphore;

use crate::config::ProxyConfig;

/// The proxy port, and the limits of everything that clients connect to.
pub(crate) struct ClientDescriptors {
    pub(super) proxy: Port,
    /// The proxy port's limit while it has no public TCP ports beside it.
    undivided: usize,
    shares: ClientShares,
    /// The permits for connections, which all public TCP ports share.
    connections: Arc<Semaphore>,
}

impl ClientDescriptors {
    pub(crate) fn new(proxy: Port, undivided: usize, shares: ClientShares) -> ClientDescriptors {
        ClientDescriptors {
            proxy,
            undivided,
            shares,
            connections: Arc::new(Semaphore::new(shares.connections)),
        }
    }

    /// Sets the public ports' share aside if the configuration allows any that accept connections.
    pub(super) fn divide(&self, config: &ProxyConfig) {
        let has_fixed = config.endpoints.values().any(|endpoint| endpoint.port.is_some() && !endpoint.udp);
        let is_shared = has_fixed || config.ports.range().is_some();
        self.proxy.set_max(if is_shared { self.shares.proxy } else { self.undivided });
    }

    /// The number of open public ports at which agents get no more.
    pub(super) fn max_ports(&self) -> usize {
        self.shares.ports
    }

    /// The limit on the connections of all public TCP ports.
    pub(super) fn max_connections(&self) -> usize {
        self.shares.connections
    }

    /// The limiter of one public TCP port.
    pub(super) fn limiter(&self, limits: LimiterConfig, counts: Arc<Counts>) -> Arc<Limiter> {
        // The limit per address is a fraction of this.
        let max = limits.max.min(self.shares.connections);
        Limiter::within(self.connections.clone(), LimiterConfig { max, ..limits }, counts)
    }
}
