//! TLS for the proxy, upstream, admin and peer ports, and for connections to other nodes.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::FutureExt as _;
use piko_net::tls::{
    ACME_TLS_ALPN, Batched, ClientTls, HANDSHAKE_TIMEOUT, LiveClientTls, RootCas, ServerAcceptor, ServerTls,
    ServerTlsConfig, TlsError, VerifiedClient,
};
use piko_net::{AcceptedConnection, Conn, ConnLimits, Io};
use piko_tunnel::io::BoxIo;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ConnectionCommon};

use crate::config::{Config, NodeTlsConfig, ProxyConfig};

/// An invalid or unreadable TLS file.
#[derive(Debug, thiserror::Error)]
#[error("{key}: {source}")]
pub struct PortTlsError {
    /// The configuration key that names the file.
    pub key: &'static str,
    source: TlsError,
}

/// TLS settings of each port. `None` means that no certificate is configured.
pub(crate) struct NodeTls {
    pub(crate) proxy: Option<ServerTls>,
    pub(crate) upstream: Option<ServerTls>,
    pub(crate) admin: Option<ServerTls>,
    pub(crate) peer: Option<ServerTls>,
    /// The client for other nodes' peer ports, if their certificates are verified.
    pub(crate) to_peer: Option<Connector>,
    /// The `root_cas` of `to_peer`, against which the links that are already open are checked again.
    pub(crate) peer_roots: Option<Arc<RootCas>>,
}

/// Server and client TLS for links between nodes that have certificates.
#[derive(Default)]
pub(crate) struct LinkTls {
    pub(crate) server: Option<Arc<ServerConfig>>,
    pub(crate) client: Option<Connector>,
}

impl NodeTls {
    /// Reads all TLS files. Call it before any port opens.
    pub(crate) fn load(config: &Config) -> Result<NodeTls, PortTlsError> {
        // The proxy port is first, so that an error in a file shared with the peer port names the key that the user
        // set.
        let proxy = load_proxy(&config.proxy)?;
        let peer = load_server("cluster.peer.tls", &peer_server_config(config))?;
        let admin = load_server("admin.tls", &config.admin.tls)?;
        let upstream = load_server("upstream.tls", &config.upstream.tls)?;

        let mut to_peer = None;
        let mut peer_roots = None;
        if peer.is_some() && !links_use_only_secret(config) {
            let client = &config.cluster.peer.tls.client;
            let failed = |source| PortTlsError { key: "cluster.peer.tls.client", source };
            to_peer = Some(Connector(Arc::new(LiveClientTls::load(client).map_err(failed)?)));
            if let Some(path) = &client.root_cas {
                peer_roots = Some(Arc::new(RootCas::load(path).map_err(failed)?));
            }
        }
        Ok(NodeTls { proxy, upstream, admin, peer, to_peer, peer_roots })
    }

    /// Returns the TLS settings for links to and from other nodes.
    pub(crate) fn between_nodes(&self) -> io::Result<LinkTls> {
        let server = self.peer.as_ref().map(ServerTls::config).transpose().map_err(io::Error::other)?;
        Ok(LinkTls { server, client: self.to_peer.clone() })
    }

    /// The certificate of each port that has one.
    pub(crate) fn certificates(&self) -> Vec<(&'static str, ServerTls)> {
        let ports = [
            ("proxy", &self.proxy),
            ("upstream", &self.upstream),
            ("admin", &self.admin),
            ("peer", &self.peer),
        ];
        ports.into_iter().filter_map(|(port, tls)| Some((port, tls.clone()?))).collect()
    }
}

fn load_server(key: &'static str, config: &ServerTlsConfig) -> Result<Option<ServerTls>, PortTlsError> {
    ServerTls::load(config).map_err(|source| PortTlsError { key, source })
}

/// Loads `proxy.tls` together with `proxy.certificates`.
fn load_proxy(config: &ProxyConfig) -> Result<Option<ServerTls>, PortTlsError> {
    // `proxy.tls` is first loaded alone, so that its errors are not reported under `proxy.certificates`.
    let default = load_server("proxy.tls", &config.tls)?;
    if !config.has_tls() {
        return Ok(default);
    }
    let key = if config.certificates.is_empty() { "proxy.tls" } else { "proxy.certificates" };
    let more = config.certificates.iter().map(|files| (files.cert.clone(), files.key.clone())).collect();
    // The port is managed even without ACME, because a reload may enable ACME.
    ServerTls::load_managed(&config.tls, more).map(Some).map_err(|source| PortTlsError { key, source })
}

/// Returns whether the cluster secret alone authenticates nodes, which is the case if `cluster.peer.tls` is not set.
/// The proxy certificate cannot do so then, because it covers public names and not peer addresses.
fn links_use_only_secret(config: &Config) -> bool {
    config.cluster.has_secret() && config.cluster.peer.tls == NodeTlsConfig::default()
}

/// Returns the TLS settings of the peer port.
fn peer_server_config(config: &Config) -> ServerTlsConfig {
    let own = config.cluster.peer.tls.server();
    if own.cert.is_some() {
        own
    } else if links_use_only_secret(config) {
        // The proxy certificate is still presented, because earlier versions verify it. Nodes do not have the client
        // certificates that the proxy port may require.
        ServerTlsConfig { client_cas: None, ..config.proxy.tls.clone() }
    } else {
        // As in the original Piko, `proxy.tls` also covers traffic between nodes.
        config.proxy.tls.clone()
    }
}

/// Returns the validity period of each certificate that parses, in Unix seconds.
pub(crate) fn validity(certificates: &[CertificateDer<'_>]) -> Vec<Range<i64>> {
    let period = |der: &[u8]| {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(certificate.validity().not_before.timestamp()..certificate.validity().not_after.timestamp())
    };
    certificates.iter().filter_map(|der| period(der)).collect()
}

/// Accepts TLS or plaintext connections.
#[derive(Clone)]
pub(crate) struct Acceptor(Option<ServerAcceptor>);

impl Acceptor {
    pub(crate) fn new(tls: Option<&ServerTls>) -> io::Result<Acceptor> {
        tls.map(|tls| tls.acceptor(&[])).transpose().map(Acceptor).map_err(io::Error::other)
    }

    /// Like [`Acceptor::new`], but also offers HTTP/2 through ALPN (RFC 7301).
    pub(crate) fn http(tls: Option<&ServerTls>) -> io::Result<Acceptor> {
        tls.map(|tls| tls.acceptor(&["h2", "http/1.1"])).transpose().map(Acceptor).map_err(io::Error::other)
    }

    /// Opens the connection. Returns `None`, after recording the failure, if the client sends nothing or TLS fails.
    /// Also returns `None` for an ACME validation, which ends with the handshake (RFC 8737, section 3).
    pub(crate) fn open(
        &self,
        accepted: AcceptedConnection,
        limits: ConnLimits,
    ) -> impl Future<Output = Option<Conn>> {
        // An `async fn` would keep a second copy of the arguments in the task of every connection.
        Conn::open(accepted, self.0.as_ref(), limits).map(|conn| self.admit(conn?))
    }

    /// Returns the connection unless it is an ACME validation, or its client certificate is no longer trusted.
    fn admit(&self, mut conn: Conn) -> Option<Conn> {
        if matches!(conn.io(), Io::Tls(tls) if tls.get_ref().1.alpn_protocol() == Some(ACME_TLS_ALPN)) {
            return None;
        }
        if self.0.as_ref().is_some_and(ServerAcceptor::verifies_clients) {
            // The `client_cas` file may have changed during this handshake.
            if !self.client(&conn)?.is_trusted() {
                return None;
            }
            conn.set_client_verified();
        }
        Some(conn)
    }

    /// Returns the verified client of a connection that was just opened, or `None` if the port has no `client_cas`.
    pub(crate) fn client(&self, conn: &Conn) -> Option<VerifiedClient> {
        self.0.as_ref()?.client(conn.io())
    }
}

/// A channel binding: a value that only the two ends of one TLS connection can compute.
pub(crate) type Binding = [u8; 32];
/// The exporter's label (RFC 8446, section 7.5).
const BINDING: &[u8] = b"EXPORTER-piko-nodes";

/// Exports the channel binding of a connection.
pub(crate) fn binding<Data>(connection: &ConnectionCommon<Data>) -> io::Result<Binding> {
    connection.export_keying_material(Binding::default(), BINDING, None).map_err(io::Error::other)
}

/// TLS client for connections to other nodes.
#[derive(Clone)]
pub(crate) struct Connector(Arc<LiveClientTls>);

impl Connector {
    /// Creates a connector for ports that use an ephemeral certificate (see `crate::cluster::trust`).
    pub(crate) fn ephemeral(config: Arc<ClientConfig>) -> Connector {
        Connector(Arc::new(ClientTls { config, server_name: None }.into()))
    }

    /// The name that the certificate at `addr` must match: its host, unless a server name is configured.
    pub(crate) fn server_name(&self, addr: &str) -> io::Result<ServerName<'static>> {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host).trim_matches(['[', ']']);
        match self.0.current().server_name {
            Some(name) => Ok(name),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other),
        }
    }

    /// Performs the TLS handshake and returns the stream with its channel binding.
    pub(crate) async fn connect_bound(
        &self,
        addr: &str,
        stream: TcpStream,
    ) -> io::Result<(BoxIo, Option<Binding>)> {
        let connect = TlsConnector::from(self.0.current().config).connect(self.server_name(addr)?, stream);
        let timed_out = || io::Error::new(io::ErrorKind::TimedOut, "TLS handshake timed out");
        let stream = timeout(HANDSHAKE_TIMEOUT, connect).await.map_err(|_| timed_out())??;
        let binding = binding(stream.get_ref().1)?;
        Ok((Box::new(Batched::new(stream)), Some(binding)))
    }
}
