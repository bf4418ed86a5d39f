//! Through a proxy on the way to a node: HTTP (CONNECT), the same over TLS, or SOCKS 5.

use std::future::{Ready, ready};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use piko_net::dial;
use piko_net::socket::{SILENCE, queue_little};
use piko_net::tls::LiveClientTls;
use piko_tunnel::io::BoxIo;
use rand::seq::IteratorRandom as _;
use tokio::net::lookup_host;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tower_service::Service;

use crate::advice::is_certificate;

/// The kinds of proxy that there are, by the scheme of their URL.
pub(crate) const SCHEMES: [&str; 4] = ["http", "https", "socks5", "socks5h"];
/// The same for people.
pub(crate) const SHAPES: &str = "http://host:3128 (or https://, socks5://, socks5h://)";

/// A proxy on the way.
#[derive(Clone)]
pub(crate) struct Proxy {
    address: Uri,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    /// Is asked to CONNECT (RFC 9110, section 9.3.6). `tls`: is spoken to by TLS.
    Http { authorization: Option<HeaderValue>, tls: Option<Arc<LiveClientTls>> },
    /// RFC 1928. `names`: it looks them up.
    Socks { user: Option<(String, String)>, names: bool },
}

/// Why there is no connection through a proxy, and by which.
#[derive(Debug)]
pub(crate) enum ProxyError {
    /// It cannot be reached, or refuses.
    Failed(String, io::Error),
    /// Its certificate is not accepted.
    Certificate(String, io::Error),
}

/// Without its password.
impl std::fmt::Debug for Proxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Proxy").field(&self.address).finish()
    }
}

impl Proxy {
    /// `address`: `http://host:port`, without user and password.
    pub(crate) fn http(address: Uri, authorization: Option<HeaderValue>) -> Proxy {
        Proxy { address, kind: Kind::Http { authorization, tls: None } }
    }

    /// `address`: `https://host:port`. The proxy's certificate has to be for that host.
    pub(crate) fn https(address: Uri, authorization: Option<HeaderValue>, tls: LiveClientTls) -> Proxy {
        Proxy { address, kind: Kind::Http { authorization, tls: Some(Arc::new(tls)) } }
    }

    /// What it is called in logs: its address, without a password.
    pub(crate) fn name(&self) -> String {
        self.address.to_string()
    }

    /// `address`: `socks5://host:port`, or `socks5h://…` for one that looks up names itself, as curl has it. `user`: name
    /// and password (RFC 1929).
    pub(crate) fn socks5(address: Uri, user: Option<(String, String)>) -> Proxy {
        let names = address.scheme_str() == Some("socks5h");
        Proxy { address, kind: Kind::Socks { user, names } }
    }

    /// A connection through the proxy, and where the proxy is. `host`: without brackets.
    pub(crate) async fn connect(&self, host: &str, port: u16) -> Result<(BoxIo, SocketAddr), ProxyError> {
        let failed = |e: io::Error| ProxyError::Failed(format!("proxy {}", self.address), e);
        let (near, addr) = self.reach().await?;
        let near = Open(Some(TokioIo::new(near)));
        let target = |host: &str, port: u16| {
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            format!("http://{host}:{port}").parse::<Uri>().map_err(|e| failed(io::Error::other(e)))
        };
        let far = match &self.kind {
            Kind::Http { authorization, .. } => {
                let mut tunnel = Tunnel::new(self.address.clone(), near);
                if let Some(authorization) = authorization {
                    tunnel = tunnel.with_auth(authorization.clone());
                }
                let connected = tunnel.call(target(host, port)?).await;
                connected.map_err(|e| failed(io::Error::other(e.to_string())))?
            }
            Kind::Socks { user, names } => {
                let mut socks = SocksV5::new(self.address.clone(), near);
                if let Some((user, password)) = user.clone() {
                    socks = socks.with_auth(user, password);
                }
                let target = match names {
                    true => target(host, port)?,
                    false => {
                        // Any of them: one may be dead, and the next try takes another.
                        let found = lookup_host((host, port)).await.and_then(|all| {
                            let any = all.choose(&mut rand::rng());
                            any.ok_or_else(|| io::Error::other("the name has no address"))
                        });
                        let hint =
                            |e| io::Error::other(format!("{e}; socks5h:// lets the proxy look up {host}"));
                        let found = found.map_err(|e| failed(hint(e)))?;
                        target(&found.ip().to_string(), port)?
                    }
                };
                let connected = socks.call(target).await;
                connected.map_err(|e| failed(io::Error::other(e.to_string())))?
            }
        };
        Ok((far.into_inner(), addr))
    }

    /// A connection to the proxy itself.
    async fn reach(&self) -> Result<(BoxIo, SocketAddr), ProxyError> {
        let name = || format!("proxy {}", self.address);
        let failed = |e: io::Error| ProxyError::Failed(name(), e);
        let host = self.address.host().unwrap_or_default().trim_matches(['[', ']']);
        let (tls, usual) = match &self.kind {
            Kind::Http { tls: None, .. } => (None, 80),
            Kind::Http { tls: Some(tls), .. } => (Some(tls.current().config), 443),
            Kind::Socks { .. } => (None, 1080),
        };
        let port = self.address.port_u16().unwrap_or(usual);
        let found = lookup_host((host, port)).await.map_err(failed)?;
        let stream = dial::connect(found, Some(SILENCE)).await.map_err(failed)?;
        queue_little(&stream);
        let addr = stream.peer_addr().map_err(failed)?;
        let Some(tls) = tls else { return Ok((Box::new(stream), addr)) };
        let server = ServerName::try_from(host.to_owned());
        let server = server.map_err(|e| failed(io::Error::other(e)))?;
        match TlsConnector::from(tls).connect(server, stream).await {
            Ok(stream) => Ok((Box::new(stream), addr)),
            Err(e) if is_certificate(&e) => Err(ProxyError::Certificate(name(), e)),
            Err(e) => Err(failed(e)),
        }
    }
}

/// A connection that is there already, for what wants to open one.
struct Open(Option<TokioIo<BoxIo>>);

impl Service<Uri> for Open {
    type Response = TokioIo<BoxIo>;
    type Error = io::Error;
    type Future = Ready<io::Result<TokioIo<BoxIo>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().ok_or_else(|| io::ErrorKind::NotConnected.into()))
    }
}
