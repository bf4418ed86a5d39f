//! New connections to a service, over TCP, a Unix socket or a custom transport, with TLS for `https` addresses.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use piko_net::ProxyProtocol;
use piko_net::dial;
use piko_net::fd_limit;
use piko_net::loopback;
use piko_net::socket::SILENCE;
use piko_net::tls::LiveClientTls;
use piko_tunnel::io::BoxIo;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
#[cfg(unix)]
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tracing::debug;

use super::error::{AgentFailure, classify_connect, classify_tls};
use super::replicas::{FirstReplica, Replica};
use crate::address::Address;
use crate::io::dns;
use crate::io::tls::ServiceTls;
use crate::limits::CONNECT_TIMEOUT;

/// The ALPN protocol ID of HTTP/2 (RFC 7301).
const H2: &[u8] = b"h2";
/// The ALPN protocol ID of HTTP/1.1.
const HTTP1: &[u8] = b"http/1.1";

/// A connection that is being opened.
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<BoxIo>> + Send>>;
/// A custom transport's function that opens a connection to a service.
///
/// From such a function, [`io::ErrorKind::ConnectionRefused`] means that the service takes no new work. The request was
/// not sent, so its stream is reset with `REFUSED_STREAM` and the node retries elsewhere, whatever the method. A
/// refused TCP or Unix connection gets 502 `service_refused` instead.
pub type Connect = Arc<dyn Fn() -> Connecting + Send + Sync>;
/// A function that opens a connection like [`Connect`], on behalf of the client with this address.
pub type ConnectFor = Arc<dyn Fn(Option<SocketAddr>) -> Connecting + Send + Sync>;

tokio::task_local! {
    /// The connection attempts of the request that the current task serves.
    static ATTEMPTS: Attempts;
}

#[derive(Default)]
struct Attempts {
    /// The total time spent connecting, or `None` before the first attempt has ended.
    waited: Cell<Option<Duration>>,
    /// The latest attempt is still in its DNS lookup.
    resolving: Cell<bool>,
}

/// Runs a request in a scope that tracks its connection attempts for [`waited`] and [`timed_out`].
pub fn timed<T>(serving: impl Future<Output = T>) -> impl Future<Output = T> {
    ATTEMPTS.scope(Attempts::default(), serving)
}

/// Returns the time that the current request has spent connecting to its service, including failed attempts, or `None`
/// if it opened no connection.
pub fn waited() -> Option<Duration> {
    ATTEMPTS.try_with(|attempts| attempts.waited.get()).ok().flatten()
}

/// Classifies an elapsed request timeout: it is a DNS failure if the service's name was still being resolved.
pub fn timed_out() -> AgentFailure {
    match ATTEMPTS.try_with(|attempts| attempts.resolving.get()) {
        Ok(true) => AgentFailure::Dns,
        _ => AgentFailure::Timeout,
    }
}

/// A guard that records the connect time on drop, so that canceled attempts count too.
pub(super) struct ConnectTimer(Instant);

impl ConnectTimer {
    pub(super) fn start() -> ConnectTimer {
        ConnectTimer(Instant::now())
    }
}

impl Drop for ConnectTimer {
    fn drop(&mut self) {
        let elapsed = self.0.elapsed();
        // Health checks run outside any request scope.
        let _ = ATTEMPTS.try_with(|attempts| {
            let before = attempts.waited.get().unwrap_or_default();
            attempts.waited.set(Some(before + elapsed));
        });
    }
}

/// The source of new connections to one service.
pub struct Connector {
    destination: ConnectTarget,
    tls: Option<Tls>,
    /// The service speaks HTTP/2 with prior knowledge (h2c).
    pub(crate) prior_knowledge: bool,
    /// The service supports HTTP/2 but has sent `HTTP_1_1_REQUIRED`.
    http1_required: AtomicBool,
}

enum ConnectTarget {
    Tcp {
        host: String,
        port: u16,
        /// The setting for [`piko_net::socket::set_keepalive`].
        keepalive: Option<Duration>,
    },
    Replica {
        replica: Replica,
        keepalive: Option<Duration>,
    },
    Unix(PathBuf),
    Custom(Connect),
    Checked(CheckedConnect),
}

/// A function that connects to an address that a client named, if it is allowed.
type CheckedConnect =
    Box<dyn Fn() -> Pin<Box<dyn Future<Output = Result<TcpStream, AgentFailure>> + Send>> + Send + Sync>;

struct Tls {
    name: ServerName<'static>,
    live: LiveClientTls,
}

/// The HTTP versions that a new connection may use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Versions {
    Any,
    Http1Only,
}

/// An established connection and its negotiated protocol.
pub struct ServiceConnection {
    pub(crate) io: BoxIo,
    pub(crate) http2: bool,
    /// The connection reached another replica than the connector's own. Reusing it would keep traffic away from the
    /// connector's replica.
    pub(crate) is_failover: bool,
}

impl Connector {
    /// Creates a connector. `tls` is set for an `https` service, and `prior_knowledge` for an `h2c` one. Returns `None`
    /// if TLS is set and the address has no valid server name.
    pub fn new(
        address: &Address,
        tls: Option<LiveClientTls>,
        prior_knowledge: bool,
        keepalive: Option<Duration>,
    ) -> Option<Connector> {
        let destination = match address {
            Address::Unix(path) => ConnectTarget::Unix(path.clone()),
            Address::Tcp { host, port } => ConnectTarget::Tcp { host: host.clone(), port: *port, keepalive },
        };
        let tls = match (tls, address) {
            (Some(tls), Address::Tcp { host, .. }) => Some(Tls::new(tls, host)?),
            (Some(_), Address::Unix(_)) => return None,
            (None, _) => None,
        };
        Some(Connector { destination, tls, prior_knowledge, http1_required: AtomicBool::new(false) })
    }

    /// Connects to `replica` in place of the TCP address, and fails over to the other replicas.
    pub fn with_replica(mut self, replica: Replica) -> Connector {
        if let ConnectTarget::Tcp { keepalive, .. } = self.destination {
            self.destination = ConnectTarget::Replica { replica, keepalive };
        }
        self
    }

    pub(crate) fn can_fail_over(&self) -> bool {
        matches!(&self.destination, ConnectTarget::Replica { replica, .. } if replica.has_others())
    }

    pub(crate) fn custom(connect: Connect) -> Connector {
        Connector::plain(ConnectTarget::Custom(connect))
    }

    pub(super) fn checked(connect: CheckedConnect) -> Connector {
        Connector::plain(ConnectTarget::Checked(connect))
    }

    fn plain(destination: ConnectTarget) -> Connector {
        Connector { destination, tls: None, prior_knowledge: false, http1_required: AtomicBool::new(false) }
    }

    pub(crate) fn is_custom(&self) -> bool {
        matches!(self.destination, ConnectTarget::Custom(_))
    }

    /// Connects within [`CONNECT_TIMEOUT`] and lets the service choose the protocol.
    pub async fn connect(&self) -> Result<ServiceConnection, AgentFailure> {
        let versions = if self.http1_required.load(Relaxed) { Versions::Http1Only } else { Versions::Any };
        self.connect_with_timeout(versions, FirstReplica::Own).await
    }

    /// Uses only HTTP/1.1 for all future connections.
    pub(crate) fn require_http1(&self) {
        self.http1_required.store(true, Relaxed);
    }

    /// Connects within [`CONNECT_TIMEOUT`] using HTTP/1.1, which upgrades require.
    pub(crate) async fn connect_http1(&self) -> Result<ServiceConnection, AgentFailure> {
        self.connect_with_timeout(Versions::Http1Only, FirstReplica::Own).await
    }

    /// Connects like [`Connector::connect_http1`], but tries the next replica first.
    pub(crate) async fn fail_over(&self) -> Result<ServiceConnection, AgentFailure> {
        self.connect_with_timeout(Versions::Http1Only, FirstReplica::Next).await
    }

    async fn connect_with_timeout(
        &self,
        versions: Versions,
        first: FirstReplica,
    ) -> Result<ServiceConnection, AgentFailure> {
        let _timer = ConnectTimer::start();
        let connected = timeout(CONNECT_TIMEOUT, self.connect_inner(versions, first)).await;
        connected.unwrap_or(Err(AgentFailure::Timeout))
    }

    /// Opens a raw TCP connection and returns it with the host name. Returns `None` if that fails, or unless the
    /// service uses plaintext TCP.
    pub(crate) async fn without_tls(&self) -> Option<(TcpStream, String)> {
        let ConnectTarget::Tcp { host, port, keepalive } = &self.destination else { return None };
        if self.tls.is_some() {
            return None;
        }
        let stream = dial(host, *port, *keepalive).await.ok()?;
        Some((stream, host.clone()))
    }

    async fn connect_inner(
        &self,
        versions: Versions,
        first: FirstReplica,
    ) -> Result<ServiceConnection, AgentFailure> {
        let mut is_failover = false;
        let stream: TcpStream = match &self.destination {
            ConnectTarget::Replica { replica, keepalive } => {
                let stream = open(replica.in_order(first), *keepalive).await?;
                is_failover = stream.peer_addr().ok() != Some(replica.addr());
                stream
            }
            ConnectTarget::Tcp { host, port, keepalive } => dial(host, *port, *keepalive).await?,
            ConnectTarget::Checked(connect) => connect().await?,
            ConnectTarget::Unix(path) => {
                let io = unix(path).await.map_err(|e| {
                    debug!(service = %path.display(), error = %e, "failed to connect to the service");
                    classify_connect(&e)
                })?;
                return Ok(ServiceConnection { io, http2: false, is_failover });
            }
            ConnectTarget::Custom(connect) => {
                let io = connect().await.map_err(|e| classify_connect(&e))?;
                return Ok(ServiceConnection { io, http2: false, is_failover });
            }
        };

        let Some(tls) = &self.tls else {
            return Ok(ServiceConnection {
                io: Box::new(stream),
                http2: self.prior_knowledge && versions == Versions::Any,
                is_failover,
            });
        };

        // The service picks the protocol by ALPN.
        let connector = tls.with_alpn(match versions {
            Versions::Any => &[H2, HTTP1],
            Versions::Http1Only => &[HTTP1],
        });
        let stream = connector.connect(tls.name.clone(), stream).await.map_err(|e| {
            debug!(error = %e, "TLS handshake with the service failed");
            classify_tls(&e)
        })?;
        let http2 = stream.get_ref().1.alpn_protocol() == Some(H2);
        Ok(ServiceConnection { io: Box::new(ServiceTls(stream)), http2, is_failover })
    }
}

async fn dial(host: &str, port: u16, keepalive: Option<Duration>) -> Result<TcpStream, AgentFailure> {
    open(resolve(host, port).await?, keepalive).await
}

/// Looks up a host. If the request times out meanwhile, [`timed_out`] reports a DNS failure.
pub(super) async fn resolve(host: &str, port: u16) -> Result<Vec<SocketAddr>, AgentFailure> {
    set_resolving(true);
    let found = dns::lookup(host, port).await.map_err(|error| {
        debug!(host, port, %error, "failed to connect to the service");
        classify_lookup()
    })?;
    set_resolving(false);
    Ok(found)
}

fn set_resolving(is_resolving: bool) {
    // Health checks run outside any request scope.
    let _ = ATTEMPTS.try_with(|attempts| attempts.resolving.set(is_resolving));
}

/// Opens a TCP connection to one of the addresses.
pub(super) async fn open(
    addrs: Vec<SocketAddr>,
    keepalive: Option<Duration>,
) -> Result<TcpStream, AgentFailure> {
    let stream = dial::connect(addrs.iter().copied(), keepalive).await.map_err(|error| {
        debug!(?addrs, %error, "failed to connect to the service");
        classify_connect(&error)
    })?;
    loopback::send_unpaced(&stream);
    Ok(stream)
}

/// Classifies a failed lookup. A resolver that is out of file descriptors reports the same error as for an unknown
/// name, so this checks by opening a socket.
fn classify_lookup() -> AgentFailure {
    match std::net::UdpSocket::bind((std::net::Ipv4Addr::LOCALHOST, 0)) {
        Err(e) if fd_limit::is_exhausted(&e) => AgentFailure::NoDescriptors,
        _ => AgentFailure::Dns,
    }
}

#[cfg(unix)]
async fn unix(path: &Path) -> io::Result<BoxIo> {
    Ok(Box::new(UnixStream::connect(path).await?))
}

/// tokio has no Unix sockets on Windows. Configuration validation rejects such addresses earlier.
#[cfg(not(unix))]
async fn unix(_: &Path) -> io::Result<BoxIo> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Connects to a TCP listener's service and sends the PROXY protocol header, if configured. `client` is `None` for the
/// agent's own connections.
pub async fn raw(
    address: &Address,
    proxy_protocol: Option<ProxyProtocol>,
    client: Option<SocketAddr>,
) -> Result<BoxIo, AgentFailure> {
    let _timer = ConnectTimer::start();
    let (io, port): (BoxIo, _) = match address {
        Address::Unix(path) => (unix(path).await.map_err(|e| classify_connect(&e))?, 0),
        Address::Tcp { host, port } => (Box::new(dial(host, *port, Some(SILENCE)).await?), *port),
    };
    announce(io, proxy_protocol, client, port).await
}

/// Connects to a replica as [`raw`] does to an address, and fails over to the other replicas.
pub async fn raw_replica(
    replica: &Replica,
    proxy_protocol: Option<ProxyProtocol>,
    client: Option<SocketAddr>,
) -> Result<BoxIo, AgentFailure> {
    let _timer = ConnectTimer::start();
    let stream = open(replica.in_order(FirstReplica::Own), Some(SILENCE)).await?;
    announce(Box::new(stream), proxy_protocol, client, replica.addr().port()).await
}

/// Sends the PROXY protocol header, if configured.
pub(super) async fn announce(
    mut io: BoxIo,
    proxy_protocol: Option<ProxyProtocol>,
    client: Option<SocketAddr>,
    port: u16,
) -> Result<BoxIo, AgentFailure> {
    if let Some(version) = proxy_protocol {
        io.write_all(&version.header(client, port)).await.map_err(|e| classify_connect(&e))?;
    }
    Ok(io)
}

impl Tls {
    fn new(live: LiveClientTls, host: &str) -> Option<Tls> {
        let name = match live.current().server_name {
            Some(name) => name,
            None => ServerName::try_from(host.to_owned()).ok()?,
        };
        Some(Tls { name, live })
    }

    fn with_alpn(&self, protocols: &[&[u8]]) -> TlsConnector {
        let mut config = (*self.live.current().config).clone();
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        TlsConnector::from(Arc::new(config))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn timeout_during_lookup_is_a_dns_failure() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
        runtime.unwrap().block_on(timed(async {
            // The lookup cannot finish while the only blocking thread is busy. The resolver parses this name itself.
            let (release, busy) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || busy.recv());
            timeout(Duration::from_millis(1), dial("127.1", 1, None)).await.unwrap_err();
            assert_eq!(timed_out(), AgentFailure::Dns);
            drop(release);
            let service = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            dial("127.0.0.1", service.local_addr().unwrap().port(), None).await.unwrap();
            assert_eq!(timed_out(), AgentFailure::Timeout);
        }));
    }
}
