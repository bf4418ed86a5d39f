//! Transport-level helpers for client connections: Pingora's digest, ALPN and lingering close.

use std::io::{self, IoSlice};
use std::net::IpAddr;
#[cfg(unix)]
use std::os::fd::AsRawFd as _;
#[cfg(windows)]
use std::os::windows::io::AsRawSocket as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use piko_net::{Conn, Io};
use piko_plugin_host::TlsInfo;
use pingora_core::protocols::l4::socket::SocketAddr;
use pingora_core::protocols::tls::SslDigest;
use pingora_core::protocols::{Digest, SocketDigest};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, Interest, ReadBuf, Ready};
use tokio::net::{TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use super::share::ConnectionShare;
use super::tls_info;

/// The metadata of a connection, which its requests share.
pub(crate) struct ConnInfo {
    pub(super) digest: Arc<Digest>,
    pub(super) tls: Option<Arc<TlsInfo>>,
    /// The peer that reported the client's address in a PROXY protocol header.
    pub(super) proxy: Option<IpAddr>,
    /// The connection's part of its tenant's share, if it is a connection to the proxy port.
    pub(crate) share: Option<Arc<ConnectionShare>>,
}

impl ConnInfo {
    pub(crate) fn of(conn: &Conn) -> ConnInfo {
        ConnInfo {
            digest: digest(conn),
            tls: tls_info::of(conn).map(Arc::new),
            proxy: conn.proxy(),
            share: Some(Arc::new(ConnectionShare::new(conn.watch()))),
        }
    }

    /// Returns the metadata of a UDP flow.
    pub(crate) fn of_datagrams(socket: &UdpSocket, from: std::net::SocketAddr) -> ConnInfo {
        #[cfg(unix)]
        let socket = SocketDigest::from_raw_fd(socket.as_raw_fd());
        #[cfg(windows)]
        let socket = SocketDigest::from_raw_socket(socket.as_raw_socket());
        let _ = socket.peer_addr.set(Some(SocketAddr::Inet(from)));
        ConnInfo {
            digest: Arc::new(Digest { socket_digest: Some(Arc::new(socket)), ..Digest::default() }),
            tls: None,
            proxy: None,
            share: None,
        }
    }
}

/// Returns the peer address and TLS parameters, in Pingora's form.
fn digest(conn: &Conn) -> Arc<Digest> {
    #[cfg(unix)]
    let socket = SocketDigest::from_raw_fd(conn.io().tcp().as_raw_fd());
    #[cfg(windows)]
    let socket = SocketDigest::from_raw_socket(conn.io().tcp().as_raw_socket());
    let _ = socket.peer_addr.set(Some(SocketAddr::Inet(conn.from())));
    Arc::new(Digest {
        ssl_digest: tls_digest(conn.io()).map(Arc::new),
        // Nothing reads the timings.
        timing_digest: Vec::new(),
        proxy_digest: None,
        socket_digest: Some(Arc::new(socket)),
    })
}

/// What ALPN (RFC 7301) says about the HTTP version of a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Alpn {
    /// The TLS handshake selected `h2`.
    Http2,
    /// The TLS handshake selected another protocol, or none.
    Http1,
    /// The connection has no TLS, so only its first bytes tell the version.
    NoTls,
}

/// Returns whether the client's FIN has arrived, even if EOF has not been read.
pub(crate) fn has_ended(stream: &TcpStream) -> bool {
    let ready = stream.ready(Interest::READABLE).now_or_never();
    ready.and_then(Result::ok).is_some_and(Ready::is_read_closed)
}

/// Returns the outcome of a connection's protocol negotiation.
pub(crate) fn alpn(conn: &Conn) -> Alpn {
    match conn.io() {
        Io::Plain(_) => Alpn::NoTls,
        Io::Tls(stream) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => Alpn::Http2,
        Io::Tls(_) => Alpn::Http1,
    }
}

fn tls_digest(io: &Io) -> Option<SslDigest> {
    let Io::Tls(stream) = io else { return None };
    let session = stream.get_ref().1;
    let cipher = session.negotiated_cipher_suite().and_then(|suite| suite.suite().as_str());
    let version = session.protocol_version().and_then(|version| version.as_str());
    Some(SslDigest::new(cipher.unwrap_or(""), version.unwrap_or(""), None, None, Vec::new()))
}

/// A connection that does a lingering close when h2 drops it (RFC 9112, section 9.6). Otherwise a client that is still
/// sending could lose an unread response.
pub(crate) struct LingeringConnection {
    /// The connection, which is `None` only during drop.
    conn: Option<Conn>,
    /// The port's task tracker, on which the lingering close runs.
    tasks: TaskTracker,
}

impl LingeringConnection {
    pub(crate) fn new(conn: Conn, tasks: TaskTracker) -> LingeringConnection {
        LingeringConnection { conn: Some(conn), tasks }
    }

    /// Returns whether the client seems to have all of its responses. If so, a drop closes the connection without
    /// lingering: see [`Conn::release_if_unused`].
    pub(crate) fn release_if_unused(&mut self) -> bool {
        self.conn.as_mut().is_some_and(Conn::release_if_unused)
    }

    fn io(&mut self) -> io::Result<Pin<&mut Conn>> {
        self.conn.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl Drop for LingeringConnection {
    fn drop(&mut self) {
        let Some(mut conn) = self.conn.take() else { return };
        if conn.wants_linger()
            // There is no runtime during shutdown, so the connection just closes.
            && let Ok(runtime) = Handle::try_current()
        {
            let watch = conn.watch();
            let lingering = async move {
                let _ = conn.shutdown().await;
            };
            // A full port can evict the connection only through its task.
            watch.set_task(self.tasks.spawn_on(lingering, &runtime).abort_handle());
        }
    }
}

impl AsyncRead for LingeringConnection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().io()?.poll_read(cx, buf)
    }
}

impl AsyncWrite for LingeringConnection {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().io()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().io()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().io()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().io()?.poll_shutdown(cx)
    }
}
