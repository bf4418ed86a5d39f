//! Server certificates, selected by the SNI name in the ClientHello.
//!
//! A source, such as a port's [certificate files](super::cert_files), builds a [`CertSet`] and publishes it to the
//! [`CertStore`]. Handshakes read the store without locking.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

/// The current certificates of a port.
#[derive(Debug)]
pub(super) struct CertStore(ArcSwap<CertSet>);

impl CertStore {
    pub(super) fn new(certs: CertSet) -> CertStore {
        CertStore(ArcSwap::from_pointee(certs))
    }

    /// Replaces all certificates for future handshakes.
    pub(super) fn replace(&self, certs: CertSet) {
        self.0.store(Arc::new(certs));
    }

    /// Selects by exact name, then by wildcard, then the default. `server_name` is lowercase, as rustls provides it.
    pub(super) fn select(&self, server_name: Option<&str>) -> Arc<CertifiedKey> {
        let certs = self.0.load();
        server_name.and_then(|name| certs.find(name)).unwrap_or(&certs.default).clone()
    }
}

impl ResolvesServerCert for CertStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.select(hello.server_name()))
    }
}

/// Certificates indexed by their DNS subject alternative names.
#[derive(Debug)]
pub(super) struct CertSet {
    exact: HashMap<String, Arc<CertifiedKey>>,
    /// Keyed by the parent domain: `example.com` for `*.example.com`.
    wildcard: HashMap<String, Arc<CertifiedKey>>,
    /// For clients that send no name, or one that does not match.
    default: Arc<CertifiedKey>,
}

impl CertSet {
    pub(super) fn new(default: CertifiedKey) -> CertSet {
        let default = Arc::new(default);
        let mut certs = CertSet { exact: HashMap::new(), wildcard: HashMap::new(), default: default.clone() };
        certs.insert(&default);
        certs
    }

    /// Serves `cert` for each of its names, replacing any earlier certificate for them.
    fn insert(&mut self, cert: &Arc<CertifiedKey>) {
        // webpki does not parse version 1 certificates. They have no alternative names, and work only as the default.
        let Some(Ok(leaf)) = cert.cert.first().map(webpki::EndEntityCert::try_from) else { return };
        for name in leaf.valid_dns_names().map(str::to_ascii_lowercase) {
            match name.strip_prefix("*.") {
                Some(parent) => self.wildcard.insert(parent.to_owned(), cert.clone()),
                None => self.exact.insert(name, cert.clone()),
            };
        }
    }

    /// A wildcard matches exactly one label (RFC 6125, section 6.4.3).
    fn find(&self, name: &str) -> Option<&Arc<CertifiedKey>> {
        self.exact.get(name).or_else(|| self.wildcard.get(name.split_once('.')?.1))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
    use rustls::{ClientConnection, ServerConfig, ServerConnection};

    use super::*;
    use crate::tls::{ClientTls, ClientTlsConfig, provider};

    fn certificate(name: &str) -> CertifiedKey {
        let pair = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(pair.signing_key.serialize_der());
        CertifiedKey::from_der(vec![pair.cert.der().clone()], key.into(), &provider()).unwrap()
    }

    /// Runs a handshake in memory and returns the first name in the certificate that the client received.
    fn served(store: &Arc<CertStore>, host: &'static str) -> String {
        let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth().with_cert_resolver(store.clone());
        let mut server = ServerConnection::new(Arc::new(server)).unwrap();
        let client = ClientTlsConfig { insecure_skip_verify: true, ..ClientTlsConfig::default() };
        let client = ClientTls::load(&client).unwrap().config;
        let mut client = ClientConnection::new(client, ServerName::try_from(host).unwrap()).unwrap();

        let (mut hello, mut reply) = (Vec::new(), Vec::new());
        client.write_tls(&mut hello).unwrap();
        server.read_tls(&mut &hello[..]).unwrap();
        server.process_new_packets().unwrap();
        server.write_tls(&mut reply).unwrap();
        client.read_tls(&mut &reply[..]).unwrap();
        client.process_new_packets().unwrap();

        let leaf = webpki::EndEntityCert::try_from(&client.peer_certificates().unwrap()[0]).unwrap();
        leaf.valid_dns_names().next().unwrap().to_owned()
    }

    #[test]
    fn selection_is_exact_then_wildcard_then_default() {
        let mut certs = CertSet::new(certificate("default.example.com"));
        certs.insert(&Arc::new(certificate("API.example.com")));
        certs.insert(&Arc::new(certificate("*.example.com")));
        let store = Arc::new(CertStore::new(certs));
        for (host, expected) in [
            ("api.example.com", "API.example.com"),
            ("Api.Example.COM", "API.example.com"),
            ("default.example.com", "default.example.com"),
            ("www.example.com", "*.example.com"),
            ("a.b.example.com", "default.example.com"),
            ("example.com", "default.example.com"),
            ("localhost", "default.example.com"),
            // A client sends no SNI for an IP address.
            ("127.0.0.1", "default.example.com"),
        ] {
            assert_eq!(served(&store, host), expected, "{host}");
        }
    }

    #[test]
    fn replacing_the_set_removes_its_names() {
        let store = Arc::new(CertStore::new(CertSet::new(certificate("old.example.com"))));
        store.replace(CertSet::new(certificate("new.example.com")));
        assert_eq!(served(&store, "old.example.com"), "new.example.com");
    }
}
