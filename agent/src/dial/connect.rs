//! The TCP and TLS handshakes with a node. Addresses race through both, because a path that drops large packets still
//! completes the TCP handshake.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use http::HeaderValue;
use piko_net::dial;
use piko_net::socket::{SILENCE, limit_unsent};
use piko_net::tls::Batched;
use piko_service::io::dns;
use piko_tunnel::io::BoxIo;
use tokio::time::timeout;

use super::client_hello::{HelloFallback, Tls};
use super::proxy::Proxy;
use super::purpose::Purpose;
use crate::config::ServerUrl;
use crate::error::dial::DialError;

/// How long the other addresses have after one has failed its TLS handshake. A timeout would hide that error.
const AFTER_TLS_FAILURE: Duration = Duration::from_secs(2);

/// Connects to a node, and returns the stream and the address at its other end. `proxy` comes with the `User-Agent` to
/// send to it.
pub(super) async fn connect(
    url: &ServerUrl,
    tls: Option<(Tls, &HelloFallback)>,
    proxy: Option<(&Proxy, HeaderValue)>,
    purpose: &Purpose,
) -> Result<(BoxIo, SocketAddr), DialError> {
    let attempt = |tls| attempt(url, tls, proxy.as_ref(), purpose);
    let whole = async {
        match tls {
            Some((tls, fallback)) => Box::pin(fallback.connect(tls, |tls| attempt(Some(tls)))).await,
            None => attempt(None).await,
        }
    };
    let limit = purpose.timeout();
    timeout(limit, whole).await.map_err(|_| DialError::Late(url.to_string(), limit))?
}

/// Connects once, through the proxy if there is one.
async fn attempt(
    url: &ServerUrl,
    tls: Option<Tls>,
    proxy: Option<&(&Proxy, HeaderValue)>,
    purpose: &Purpose,
) -> Result<(BoxIo, SocketAddr), DialError> {
    let name = url.to_string();
    if let Some((proxy, user_agent)) = proxy {
        let (io, addr) = proxy.connect(url.host(), url.port(), user_agent).await?;
        return Ok((secure(io, tls).await.map_err(|e| DialError::tls(name, e))?, addr));
    }
    let found = dns::lookup(url.host(), url.port()).await.map_err(|e| DialError::Connect(name.clone(), e))?;
    race(&name, purpose.in_order(found.into_iter()), tls).await
}

/// Returns the first address that completes both handshakes. If none does, a TLS error is preferred to a TCP error.
async fn race(
    name: &str,
    addrs: Vec<SocketAddr>,
    tls: Option<Tls>,
) -> Result<(BoxIo, SocketAddr), DialError> {
    let (report, mut tls_errors) = tokio::sync::mpsc::channel(1);
    let mut racing = std::pin::pin!(dial::race(addrs, |addr| {
        let tls = tls.clone();
        let report = report.clone();
        async move {
            let stream = dial::connect([addr], Some(SILENCE)).await?;
            limit_unsent(&stream);
            match secure(Box::new(stream), tls).await {
                Ok(io) => Ok((io, addr)),
                Err(error) => {
                    let _ = report.try_send(error);
                    Err(ErrorKind::InvalidData.into())
                }
            }
        }
    }));

    let tls_error = tokio::select! {
        raced = &mut racing => match (raced, tls_errors.try_recv()) {
            (Err(_), Ok(error)) => error,
            (raced, _) => return raced.map_err(|error| DialError::Connect(name.to_owned(), error)),
        },
        Some(error) = tls_errors.recv() => match timeout(AFTER_TLS_FAILURE, racing).await {
            Ok(Ok(connected)) => return Ok(connected),
            _ => error,
        },
    };
    Err(DialError::tls(name.to_owned(), tls_error))
}

async fn secure(io: BoxIo, tls: Option<Tls>) -> std::io::Result<BoxIo> {
    match tls {
        Some(tls) => Ok(Box::new(Batched::new(tls.connect(io).await?))),
        None => Ok(io),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use piko_net::tls::{ClientTls, ClientTlsConfig};
    use piko_test_support::within;
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Races an address that accepts TCP and then stays silent against `second`.
    async fn after_a_silent_address(second: &TcpListener) -> Result<SocketAddr, DialError> {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client =
            ClientTls::load(&ClientTlsConfig { insecure_skip_verify: true, ..Default::default() }).unwrap();
        let tls = Tls::new(client.config, "node.test".try_into().unwrap());
        let addrs = vec![silent.local_addr().unwrap(), second.local_addr().unwrap()];
        Ok(within("the race", race("node", addrs, Some(tls))).await?.1)
    }

    #[tokio::test]
    async fn a_stalled_tls_handshake_yields_to_the_next_address() {
        let issued = rcgen::generate_simple_self_signed(["node.test".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let config = rustls::ServerConfig::builder_with_provider(piko_net::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let config = config.with_single_cert(vec![issued.cert.der().clone()], key.into()).unwrap();
        let node = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let serve =
            async { TlsAcceptor::from(Arc::new(config)).accept(node.accept().await.unwrap().0).await };
        let (reached, _) = tokio::join!(after_a_silent_address(&node), serve);
        assert_eq!(reached.unwrap(), node.local_addr().unwrap());
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_a_tls_error() {
        let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let serve = async {
            let mut stream = plain.accept().await.unwrap().0;
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            stream
        };
        let error = tokio::join!(after_a_silent_address(&plain), serve).0.unwrap_err();
        assert!(error.to_string().contains("does not speak TLS"), "{error}");
    }
}
