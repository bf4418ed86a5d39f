//! Tests for TLS services.

use std::sync::Arc;

use piko_test_support::within;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::Tunnel;
use crate::config::{AgentConfig, ListenerConfig, Protocol};

/// Python's `ssl` closes this way. A response without a length must not be treated as truncated.
#[tokio::test]
async fn missing_close_notify_is_tolerated() {
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(pair.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(piko_net::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![pair.cert.der().clone()], key)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let service = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = format!("https://{}", service.local_addr().unwrap());
    let mut listener = ListenerConfig::new("e", addr, Protocol::Http);
    listener.tls.insecure_skip_verify = true;
    let tunnel = Tunnel::with(AgentConfig { listeners: vec![listener], ..AgentConfig::default() }).await;
    for (length, complete) in [("", true), ("content-length: 5\r\n", true), ("content-length: 50\r\n", false)]
    {
        let serving = async {
            let (stream, _) = service.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.unwrap();
            assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
            let response = format!("HTTP/1.0 200 OK\r\n{length}\r\nhello");
            stream.write_all(response.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            // Without a `close_notify`.
            stream.into_inner().0.shutdown().await.unwrap();
        };
        let (response, ()) = within("a response", async { tokio::join!(tunnel.get("/"), serving) }).await;
        assert_eq!(
            (response.status, &*response.body, response.complete),
            (200, "hello", complete),
            "{length}"
        );
    }
}
