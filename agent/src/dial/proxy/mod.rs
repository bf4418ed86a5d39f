//! Forward proxies between the agent and a node: HTTP CONNECT, the same over TLS, and SOCKS5.
//!
//! Start with [`Proxy::connect`], which reaches the proxy and then runs the handshake in `http.rs` or `socks.rs`.

mod http;
mod socks;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ::http::{HeaderValue, Uri};
use piko_net::dial;
use piko_net::socket::{SILENCE, limit_unsent};
use piko_net::tls::{Batched, LiveClientTls};
use piko_service::io::dns;
use piko_tunnel::io::BoxIo;
use rand::seq::SliceRandom as _;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::error::DialError;

/// The maximum number of addresses of one name to try, in turn, through a SOCKS5 proxy.
const MAX_SOCKS_TARGETS: usize = 8;

/// A forward proxy.
#[derive(Clone)]
pub(crate) struct Proxy {
    address: Uri,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    /// HTTP CONNECT (RFC 9110, section 9.3.6). `tls` is set for an `https` proxy.
    Http { authorization: Option<HeaderValue>, tls: Option<Arc<LiveClientTls>> },
    /// SOCKS5 (RFC 1928). With `remote_dns`, the proxy resolves host names.
    Socks { user: Option<(String, String)>, remote_dns: bool },
}

/// A failure to connect through a proxy, with the proxy's name.
#[derive(Debug)]
pub(crate) enum ProxyError {
    /// The proxy is unreachable or refused the connection.
    Failed(String, io::Error),
    /// The TLS handshake with the proxy failed.
    Tls(String, io::Error),
}

impl From<ProxyError> for DialError {
    fn from(error: ProxyError) -> Self {
        match error {
            ProxyError::Failed(name, e) => DialError::Connect(name, e),
            ProxyError::Tls(name, e) => DialError::tls(name, e),
        }
    }
}

/// The output omits the credentials.
impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Proxy").field(&self.address).finish()
    }
}

impl Proxy {
    /// Creates an HTTP proxy. `address` is `http://host:port`, without user and password.
    pub(crate) fn http(address: Uri, authorization: Option<HeaderValue>) -> Proxy {
        Proxy { address, kind: Kind::Http { authorization, tls: None } }
    }

    /// Creates an HTTP proxy that is reached over TLS. `address` is `https://host:port`. The proxy's certificate must
    /// be valid for that host.
    pub(crate) fn https(address: Uri, authorization: Option<HeaderValue>, tls: LiveClientTls) -> Proxy {
        Proxy { address, kind: Kind::Http { authorization, tls: Some(Arc::new(tls)) } }
    }

    /// Returns the proxy's address without credentials, for logs.
    pub(crate) fn name(&self) -> String {
        self.address.to_string()
    }

    /// Creates a SOCKS5 proxy. `address` is `socks5://host:port`, or `socks5h://…` to let the proxy resolve names, as
    /// in curl. `user` is the username and password (RFC 1929).
    pub(crate) fn socks5(address: Uri, user: Option<(String, String)>) -> Proxy {
        let remote_dns = address.scheme_str() == Some("socks5h");
        Proxy { address, kind: Kind::Socks { user, remote_dns } }
    }

    /// Connects to `host` (without brackets) through the proxy. Returns the stream and the proxy's address.
    pub(crate) async fn connect(
        &self,
        host: &str,
        port: u16,
        user_agent: &HeaderValue,
    ) -> Result<(BoxIo, SocketAddr), ProxyError> {
        let failed = |e: io::Error| ProxyError::Failed(format!("proxy {}", self.address), e);
        let (user, targets) = match &self.kind {
            Kind::Http { authorization, .. } => {
                let (io, addr) = self.connect_to_proxy().await?;
                let tunnel = http::handshake(io, (host, port), authorization.as_ref(), user_agent).await;
                return Ok((tunnel.map_err(failed)?, addr));
            }
            Kind::Socks { user, remote_dns: true } => (user, vec![host.to_owned()]),
            Kind::Socks { user, remote_dns: false } => {
                let hint = |e| io::Error::other(format!("{e}; socks5h:// lets the proxy look up {host}"));
                let mut addrs = dns::lookup(host, port).await.map_err(|e| failed(hint(e)))?;
                addrs.shuffle(&mut rand::rng());
                (user, addrs.iter().take(MAX_SOCKS_TARGETS).map(|addr| addr.ip().to_string()).collect())
            }
        };
        // The proxy may reach only some of the addresses, such as those of IPv4.
        let mut error = io::Error::other("the name has no address");
        for target in targets {
            let (mut io, addr) = self.connect_to_proxy().await?;
            socks::authenticate(&mut io, user.as_ref()).await.map_err(failed)?;
            match socks::connect(io, &target, port).await {
                Ok(tunnel) => return Ok((tunnel, addr)),
                Err(e) => error = e,
            }
        }
        Err(failed(error))
    }

    /// Returns the proxy's host, without brackets, and its port.
    pub(crate) fn host_and_port(&self) -> (&str, u16) {
        let default_port = match &self.kind {
            Kind::Http { tls: None, .. } => 80,
            Kind::Http { tls: Some(_), .. } => 443,
            Kind::Socks { .. } => 1080,
        };
        let host = self.address.host().unwrap_or_default().trim_matches(['[', ']']);
        (host, self.address.port_u16().unwrap_or(default_port))
    }

    async fn connect_to_proxy(&self) -> Result<(BoxIo, SocketAddr), ProxyError> {
        let name = || format!("proxy {}", self.address);
        let failed = |e: io::Error| ProxyError::Failed(name(), e);
        let (host, port) = self.host_and_port();
        let found = dns::lookup(host, port).await.map_err(failed)?;
        let stream = dial::connect(found, Some(SILENCE)).await.map_err(failed)?;
        limit_unsent(&stream);
        let addr = stream.peer_addr().map_err(failed)?;
        let Kind::Http { tls: Some(tls), .. } = &self.kind else { return Ok((Box::new(stream), addr)) };
        let server = ServerName::try_from(host.to_owned());
        let server = server.map_err(|e| failed(io::Error::other(e)))?;
        match TlsConnector::from(tls.current().config).connect(server, stream).await {
            Ok(stream) => Ok((Box::new(Batched::new(stream)), addr)),
            Err(e) => Err(ProxyError::Tls(name(), e)),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};

    use super::*;

    /// Runs a handshake against a proxy that sends `replies` one byte at a time. Returns the tunnel's bytes or the error,
    /// and what the proxy received.
    pub(crate) async fn scripted(
        replies: &[u8],
        handshake: impl AsyncFnOnce(BoxIo) -> io::Result<BoxIo>,
    ) -> (Result<String, String>, Vec<u8>) {
        let (near, far) = duplex(1);
        let (mut from_client, mut to_client) = split(far);
        let client = async {
            let mut tunnel = handshake(Box::new(near)).await?;
            let mut payload = String::new();
            tunnel.read_to_string(&mut payload).await.map(|_| payload)
        };
        let reply = async {
            let _ = to_client.write_all(replies).await;
            let _ = to_client.shutdown().await;
        };
        let mut received = Vec::new();
        let (tunnel, (), _) = tokio::join!(client, reply, from_client.read_to_end(&mut received));
        (tunnel.map_err(|e| e.to_string()), received)
    }
}
