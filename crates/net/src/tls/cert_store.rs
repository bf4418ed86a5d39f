//! Server certificates, selected by the SNI name in the ClientHello.
//!
//! A port's [certificate files](super::cert_files) are published to the [`CertStore`] as one [`CertSet`], which
//! handshakes read without locking. Managed certificates are added one by one. Each lookup is by hash, so its cost does
//! not depend on the number of certificates.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use rustls::pki_types::UnixTime;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tracing::debug;

use super::x509::Fields;

/// The ALPN protocol of ACME's `tls-alpn-01` challenge (RFC 8737).
pub const ACME_TLS_ALPN: &[u8] = b"acme-tls/1";

/// The current certificates of a port.
#[derive(Debug)]
pub(super) struct CertStore {
    pub(super) files: ArcSwap<CertSet>,
    pub(super) managed: RwLock<CertIndex>,
    /// The certificates that are served only to `tls-alpn-01` validations.
    pub(super) challenges: RwLock<CertIndex>,
}

impl CertStore {
    pub(super) fn new(certs: CertSet) -> CertStore {
        CertStore {
            files: ArcSwap::from_pointee(certs),
            managed: RwLock::default(),
            challenges: RwLock::default(),
        }
    }

    /// Replaces the certificates from files for future handshakes.
    pub(super) fn replace(&self, certs: CertSet) {
        self.files.store(Arc::new(certs));
    }

    /// Selects a file for the name, then a managed certificate, then the default. An expired certificate gives way to
    /// any valid one for the name. `server_name` is lowercase, as rustls provides it.
    pub(super) fn select(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let files = self.files.load();
        if let Some(name) = server_name
            && let Some(cert) = self.select_by_name(&files, name)
        {
            return Some(cert);
        }
        files.all.first().cloned()
    }

    fn select_by_name(&self, files: &CertSet, name: &str) -> Option<Arc<CertifiedKey>> {
        let managed = self.managed.read();
        let mut matching = files.index.matching(name).chain(managed.matching(name));
        let first = matching.next()?;
        // Most names have one certificate, which then needs no parsing.
        let valid = matching.find(|other| is_expired(first) && !is_expired(other));
        Some(valid.unwrap_or(first).clone())
    }
}

impl ResolvesServerCert for CertStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_TLS_ALPN))
            && let Some(challenge) = hello.server_name().and_then(|name| self.challenges.read().find(name))
        {
            return Some(challenge);
        }
        let selected = self.select(hello.server_name());
        if selected.is_none() {
            debug!(server_name = hello.server_name(), "no certificate for this name");
        }
        selected
    }
}

/// Certificates by lowercase name.
#[derive(Debug, Default)]
pub(super) struct CertIndex {
    exact: HashMap<String, Arc<CertifiedKey>>,
    /// Wildcard certificates, keyed by the parent domain: `example.com` for `*.example.com`.
    wildcard: HashMap<String, Arc<CertifiedKey>>,
}

impl CertIndex {
    /// Sets or removes the certificate of a name or wildcard.
    pub(super) fn set(&mut self, name: &str, cert: Option<Arc<CertifiedKey>>) {
        let (map, key) = match name.strip_prefix("*.") {
            Some(parent) => (&mut self.wildcard, parent),
            None => (&mut self.exact, name),
        };
        match cert {
            Some(cert) => map.insert(key.to_owned(), cert),
            None => map.remove(key),
        };
    }

    /// Finds the exact name, then a wildcard, which matches exactly one label (RFC 6125, section 6.4.3).
    pub(super) fn find(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.matching(name).next().cloned()
    }

    fn matching(&self, name: &str) -> impl Iterator<Item = &Arc<CertifiedKey>> + use<'_> {
        let name = name.strip_suffix('.').unwrap_or(name);
        let wildcard = name.split_once('.').and_then(|(_, parent)| self.wildcard.get(parent));
        self.exact.get(name).into_iter().chain(wildcard)
    }
}

fn is_expired(chain: &CertifiedKey) -> bool {
    let now = UnixTime::now().as_secs().cast_signed();
    chain.cert.first().and_then(|leaf| Fields::parse(leaf)).is_some_and(|leaf| leaf.not_after < now)
}

/// Certificates indexed by their DNS subject alternative names.
#[derive(Debug)]
pub(super) struct CertSet {
    pub(super) index: CertIndex,
    /// All certificates. The first is the default, for clients that send no name or one that does not match.
    pub(super) all: Vec<Arc<CertifiedKey>>,
}

impl CertSet {
    /// Indexes the certificates. If several have the same name, the first is served.
    pub(super) fn new(all: Vec<Arc<CertifiedKey>>) -> CertSet {
        let mut index = CertIndex::default();
        for cert in all.iter().rev() {
            // webpki does not parse version 1 certificates. They have no alternative names, and work only as the default.
            let Some(Ok(leaf)) = cert.cert.first().map(webpki::EndEntityCert::try_from) else { continue };
            for name in leaf.valid_dns_names() {
                index.set(&name.to_ascii_lowercase(), Some(cert.clone()));
            }
        }
        CertSet { index, all }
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

    fn set(names: &[&str]) -> CertSet {
        CertSet::new(names.iter().map(|name| Arc::new(certificate(name))).collect())
    }

    /// Runs a handshake in memory and returns the first name in the certificate that the client received.
    fn served(store: &Arc<CertStore>, host: &'static str) -> String {
        let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth().with_cert_resolver(store.clone());
        let mut server = ServerConnection::new(Arc::new(server)).unwrap();
        let client = ClientTlsConfig { insecure_skip_verify: true, ..ClientTlsConfig::default() };
        let client = ClientTls::load(&client).unwrap().config;
        let mut client = ClientConnection::new(client, ServerName::try_from(host).unwrap()).unwrap();

        // With ring, the server asks for another key share, which takes a second round trip.
        for _ in 0..2 {
            let mut hello = Vec::new();
            client.write_tls(&mut hello).unwrap();
            server.read_tls(&mut &hello[..]).unwrap();
            server.process_new_packets().unwrap();

            let mut reply = Vec::new();
            server.write_tls(&mut reply).unwrap();
            client.read_tls(&mut &reply[..]).unwrap();
            client.process_new_packets().unwrap();
        }

        let leaf = webpki::EndEntityCert::try_from(&client.peer_certificates().unwrap()[0]).unwrap();
        leaf.valid_dns_names().next().unwrap().to_owned()
    }

    #[test]
    fn selection_is_exact_then_wildcard_then_default() {
        let store =
            Arc::new(CertStore::new(set(&["default.example.com", "API.example.com", "*.example.com"])));
        for name in ["www.example.com", "example.org"] {
            store.managed.write().set(name, Some(Arc::new(certificate(name))));
        }
        store.challenges.write().set("example.org", Some(Arc::new(certificate("challenge"))));
        for (host, expected) in [
            ("api.example.com", "API.example.com"),
            ("Api.Example.COM", "API.example.com"),
            ("default.example.com", "default.example.com"),
            ("www.example.com", "*.example.com"),
            ("a.b.example.com", "default.example.com"),
            ("example.com", "default.example.com"),
            ("example.org", "example.org"),
            ("localhost", "default.example.com"),
            // A client sends no SNI for an IP address.
            ("127.0.0.1", "default.example.com"),
        ] {
            assert_eq!(served(&store, host), expected, "{host}");
        }
    }

    #[test]
    fn replacing_the_set_removes_its_names() {
        let store = Arc::new(CertStore::new(set(&["old.example.com"])));
        store.replace(set(&["new.example.com"]));
        assert_eq!(served(&store, "old.example.com"), "new.example.com");
    }

    #[test]
    fn an_expired_certificate_gives_way_to_a_valid_wildcard() {
        let until = |year| {
            let mut params = rcgen::CertificateParams::default();
            let key = rcgen::KeyPair::generate().unwrap();
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let chain = vec![params.self_signed(&key).unwrap().der().clone()];
            let key = key.serialize_der().try_into().unwrap();
            Arc::new(CertifiedKey::from_der(chain, key, &crate::tls::provider()).unwrap())
        };
        for (own, wildcard, serves_own) in [(2000, 2200, false), (2200, 2200, true), (2000, 2000, true)] {
            let store = CertStore::new(CertSet::new(Vec::new()));
            let own = until(own);
            store.managed.write().set("a.example.com", Some(own.clone()));
            store.managed.write().set("*.example.com", Some(until(wildcard)));
            assert_eq!(Arc::ptr_eq(&store.select(Some("a.example.com")).unwrap(), &own), serves_own);
        }
    }
}
