//! TLS connectors for hyper's HTTP client.

use std::sync::Arc;
use std::task::{Context, Poll};

use http::Uri;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;

use tower_service::Service;

use super::client::ClientTls;
use super::live::LiveClientTls;

/// A connector for `http` and `https` URLs.
pub type Connector = HttpsConnector<HttpConnector>;

/// The HTTP version that a connector is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HttpVersion {
    /// HTTP/1.1, which WebSocket upgrades need.
    Http1,
    /// HTTP/2, which the connector offers through ALPN.
    Http2,
}

impl ClientTls {
    /// Builds a connector that uses TLS for `https` URLs.
    pub fn connector(self, mut tcp: HttpConnector, version: HttpVersion) -> Connector {
        tcp.enforce_http(false);
        let builder = HttpsConnectorBuilder::new().with_tls_config((*self.config).clone()).https_or_http();
        let builder = match self.server_name {
            Some(name) => builder.with_server_name_resolver(FixedServerNameResolver::new(name)),
            None => builder,
        };
        match version {
            HttpVersion::Http2 => builder.enable_http2().wrap_connector(tcp),
            HttpVersion::Http1 => builder.enable_http1().wrap_connector(tcp),
        }
    }
}

/// A connector for long-lived clients. Each connection uses the current certificate files.
#[derive(Debug, Clone)]
pub struct LiveConnector {
    tls: Arc<LiveClientTls>,
    version: HttpVersion,
}

impl LiveConnector {
    /// Creates a connector that connects like [`ClientTls::connector`].
    pub fn new(tls: LiveClientTls, version: HttpVersion) -> LiveConnector {
        LiveConnector { tls: Arc::new(tls), version }
    }
}

impl Service<Uri> for LiveConnector {
    type Response = <Connector as Service<Uri>>::Response;
    type Error = <Connector as Service<Uri>>::Error;
    type Future = <Connector as Service<Uri>>::Future;

    /// Reports that the connector is always ready, like hyper's TCP connector.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        self.tls.current().connector(HttpConnector::new(), self.version).call(to)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::tls::{ClientTlsConfig, provider};

    #[tokio::test]
    async fn a_long_lived_client_uses_renewed_roots() {
        let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(pair.signing_key.serialize_der()));
        let server = rustls::ServerConfig::builder_with_provider(provider());
        let server = server.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let server = server.with_single_cert(vec![pair.cert.der().clone()], key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to: Uri = format!("https://localhost:{}", listener.local_addr().unwrap().port()).parse().unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(server));

        let dir = tempfile::tempdir().unwrap();
        let roots = dir.path().join("roots");
        let untrusted = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&roots, untrusted.cert.pem()).unwrap();
        let config = ClientTlsConfig { root_cas: Some(roots.clone()), ..ClientTlsConfig::default() };
        let mut connector = LiveConnector::new(LiveClientTls::load(&config).unwrap(), HttpVersion::Http1);
        let mut connects = async || {
            let accept = async { acceptor.accept(listener.accept().await.unwrap().0).await };
            let (accepted, connected) = tokio::join!(accept, connector.call(to.clone()));
            accepted.is_ok() && connected.is_ok()
        };
        assert!(!connects().await);
        std::fs::write(&roots, pair.cert.pem()).unwrap();
        assert!(connects().await);
    }
}
