#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::time::Duration;

use rustls::HandshakeKind::{self, Full, Resumed};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::tls::files::certified_key;
use crate::tls::reload::rewrite;
use crate::tls::{AnyCertificate, ServerAcceptor, ServerTls, ServerTlsConfig, provider};

/// A port and its clients, which all have the same certificate.
struct Port {
    dir: tempfile::TempDir,
    tls: ServerTls,
    acceptor: ServerAcceptor,
}

/// A clock that is this many seconds ahead.
#[derive(Debug)]
struct Ahead(u64);

impl TimeProvider for Ahead {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs() + self.0)))
    }
}

fn pair() -> rcgen::CertifiedKey<rcgen::KeyPair> {
    rcgen::generate_simple_self_signed(["a.test".to_owned()]).unwrap()
}

impl Port {
    fn new(has_cas: bool) -> Port {
        let dir = tempfile::tempdir().unwrap();
        let pair = pair();
        let file = |name: &str, text: String| {
            std::fs::write(dir.path().join(name), text).unwrap();
            Some(dir.path().join(name))
        };
        let cert = file("cert", pair.cert.pem());
        let key = file("key", pair.signing_key.serialize_pem());
        let cas = file("cas", pair.cert.pem());
        let client_cas = if has_cas { cas } else { None };
        let tls = ServerTls::load(&ServerTlsConfig { cert, key, client_cas }).unwrap().unwrap();
        Port { acceptor: tls.acceptor(&[]).unwrap(), dir, tls }
    }

    fn client(&self, version: &'static SupportedProtocolVersion) -> TlsConnector {
        let key = certified_key(&self.dir.path().join("cert"), &self.dir.path().join("key")).unwrap();
        let builder =
            ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
        let builder =
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(provider())));
        Arc::new(builder.with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(key))))
            .into()
    }

    async fn visit(&self, client: &TlsConnector) -> Option<(HandshakeKind, bool)> {
        handshake(self.current(), client).await
    }

    fn current(&self) -> TlsAcceptor {
        self.acceptor.config(&[]).unwrap().into()
    }
}

/// Returns the kind of the handshake and whether the server has the client's certificate, or `None` if it fails.
async fn handshake(acceptor: TlsAcceptor, client: &TlsConnector) -> Option<(HandshakeKind, bool)> {
    let (near, far) = tokio::io::duplex(1 << 16);
    let (client, server) =
        tokio::join!(client.connect("a.test".try_into().unwrap(), near), acceptor.accept(far));
    let mut client = client.ok()?;
    let mut server = server.ok()?;
    // The tickets arrive before this byte.
    server.write_u8(0).await.unwrap();
    client.read_u8().await.unwrap();
    let session = server.get_ref().1;
    Some((session.handshake_kind()?, session.peer_certificates().is_some()))
}

#[tokio::test]
async fn more_clients_resume_than_a_session_cache_holds() {
    let port = Port::new(false);
    let clients: Vec<_> = (0..300).map(|i| port.client([&TLS12, &TLS13][i % 2])).collect();
    for kind in [Full, Resumed] {
        for client in &clients {
            assert_eq!(port.visit(client).await, Some((kind, false)));
        }
    }
}

#[tokio::test]
async fn a_session_without_a_certificate_ends_when_one_is_requested() {
    for version in [&TLS12, &TLS13] {
        let port = Port::new(false);
        let other = Port::new(true);
        let client = port.client(version);
        assert_eq!(port.visit(&client).await, Some((Full, false)));
        port.tls.request_client_certs(true);
        assert_eq!(port.visit(&client).await, Some((Full, true)));
        assert_eq!(port.visit(&client).await, Some((Resumed, true)));
        assert_eq!(other.visit(&client).await, None);
    }
}

#[tokio::test]
async fn a_session_ends_with_its_ca() {
    for version in [&TLS12, &TLS13] {
        let port = Port::new(true);
        let client = port.client(version);
        assert_eq!(port.visit(&client).await, Some((Full, true)));
        let in_progress = port.current();
        rewrite(&port.dir.path().join("cas"), &pair().cert.pem());
        port.acceptor.clients.as_ref().unwrap().reload();
        assert_eq!(handshake(in_progress, &client).await, Some((Resumed, true)));
        assert_eq!(port.visit(&client).await, None, "even with a ticket from after the change");
    }
}

#[tokio::test]
async fn new_tickets_do_not_outlive_the_certificate() {
    for version in [&TLS12, &TLS13] {
        let mut port = Port::new(true);
        let client = port.client(version);
        for kind in [Full, Resumed, Resumed] {
            assert_eq!(port.visit(&client).await, Some((kind, true)));
        }
        Arc::make_mut(&mut port.acceptor.anonymous).time_provider = Arc::new(Ahead(1 << 40));
        assert_eq!(port.visit(&client).await, Some((Full, true)));
    }
}

#[tokio::test]
async fn an_optional_certificate_is_requested_again_after_a_reload_and_after_a_while() {
    let mut port = Port::new(false);
    let client = port.client(&TLS13);
    for _reload in 0..2 {
        port.tls.request_client_certs(true);
        assert_eq!(port.visit(&client).await, Some((Full, true)));
    }
    for (seconds, kind) in [(MAX_OPTIONAL_AGE / 2, Resumed), (MAX_OPTIONAL_AGE, Full)] {
        Arc::make_mut(&mut port.acceptor.anonymous).time_provider = Arc::new(Ahead(seconds));
        assert_eq!(port.visit(&client).await, Some((kind, true)));
    }
}
