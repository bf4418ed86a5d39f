//! The local sockets of a forwarder.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use piko_net::limiter::ConnState;
use piko_net::socket::{SILENCE, set_keepalive};
use piko_net::{AcceptedConnection, Counts, LimiterConfig, Placement, Port, Rejections};
use piko_service::io::abort::AbortOnDrop;
use tokio::net::UdpSocket;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

#[cfg(unix)]
use super::unix::UnixPort;
use crate::config::ProxyAddr;

/// The limit on concurrent connections per port, beyond which new ones are closed. It bounds the resources that a
/// runaway local program can consume here and on the node.
const LIMITS: LimiterConfig = LimiterConfig { max: 10_000, address_share: 1.0, reserve: 0 };
/// The time to wait for aborted connections to close.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A bound TCP port or Unix socket.
pub(super) enum LocalListener {
    Tcp {
        listener: TcpListener,
        is_localhost: bool,
        /// The same port on `::1`, for a port on `localhost`.
        ipv6: Option<TcpListener>,
    },
    #[cfg(unix)]
    Unix(UnixPort),
}

impl LocalListener {
    pub(super) async fn bind(addr: &ProxyAddr) -> io::Result<LocalListener> {
        match addr {
            ProxyAddr::Tcp(local) => {
                let listener = listen(local.addr.socket()).await?;
                Ok(LocalListener::Tcp { listener, is_localhost: local.is_localhost, ipv6: None })
            }
            #[cfg(unix)]
            ProxyAddr::Unix(path) => UnixPort::bind(path).await.map(LocalListener::Unix),
            #[cfg(not(unix))]
            ProxyAddr::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Returns the address of a TCP port, or `None` for a Unix socket.
    pub(super) fn addr(&self) -> Option<SocketAddr> {
        match self {
            LocalListener::Tcp { listener, .. } => listener.local_addr().ok(),
            #[cfg(unix)]
            LocalListener::Unix(_) => None,
        }
    }

    /// Makes a port on `localhost` listen on `::1` too, since clients resolve that name to either address. As with `ssh
    /// -L`, a failure is not fatal.
    pub(super) async fn add_ipv6_loopback(&mut self) {
        let Some(ipv4) = self.addr() else { return };
        let LocalListener::Tcp { is_localhost: true, ipv6, .. } = self else { return };
        let addr = SocketAddr::from((Ipv6Addr::LOCALHOST, ipv4.port()));
        let report = |error: &io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => {
                warn!(port.addr = %addr, "address in use: clients of localhost may reach another listener; use 127.0.0.1");
            }
            _ => debug!(port.addr = %addr, %error, "no IPv6 loopback"),
        };
        *ipv6 = listen(addr).await.inspect_err(report).ok();
    }

    /// Serves each connection in its own task until `stop` is canceled, and then aborts them.
    pub(super) async fn serve<S, F>(self, stop: CancellationToken, serve: S)
    where
        S: Fn(AbortOnDrop) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let mut listeners = match self {
            LocalListener::Tcp { listener, ipv6, .. } => std::iter::once(listener).chain(ipv6),
            #[cfg(unix)]
            LocalListener::Unix(port) => return port.serve(LIMITS.max, stop, serve).await,
        };
        let port = Port::new(LIMITS, Arc::new(Counts::new("forward")), Rejections::default());
        let cancel = stop.clone();
        let serve = move |AcceptedConnection { stream, from, permit, .. }| {
            let serving = serve(AbortOnDrop::new(Box::new(stream)));
            let cancel = cancel.clone();
            async move {
                // A TCP connection may be silent for days, so it must never be evicted as idle.
                permit.set(ConnState::Busy);
                debug!(client.addr = %from, "connection opened");
                cancel.run_until_cancelled(serving).await;
            }
        };
        let accepting = listeners.try_for_each(|listener| {
            port.accept(listener, &Handle::current(), Placement::here, serve.clone())
        });
        match accepting {
            Ok(()) => stop.cancelled().await,
            Err(error) => warn!(%error, "cannot accept connections"),
        }
        port.drain(Instant::now() + STOP_TIMEOUT).await;
    }
}

impl fmt::Display for LocalListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LocalListener::Tcp { .. } => self.addr().map_or(Ok(()), |addr| addr.fmt(f)),
            #[cfg(unix)]
            LocalListener::Unix(port) => write!(f, "unix:{}", port.path.display()),
        }
    }
}

async fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let listener = tokio::net::TcpListener::bind(addr).await?;
    set_keepalive(&listener, SILENCE)?;
    listener.into_std()
}

pub(super) fn bind_udp_on_ipv6_loopback(ipv4: &UdpSocket) -> Option<UdpSocket> {
    piko_net::udp::bind(SocketAddr::from((Ipv6Addr::LOCALHOST, ipv4.local_addr().ok()?.port()))).ok()
}
