//! Server-side TLS. Renewed certificates are picked up without a restart.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use piko_units::Invalid;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ServerConfig};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::cert_files::{CertFiles, LoadedCertFiles};
use super::cert_store::{ACME_TLS_ALPN, CertStore};
use super::client_auth::LiveClientVerifier;
use super::crypto::{prefers_p384, provider_without_p384, ticketer};
use super::files::{TlsError, reject_empty_paths};
use super::optional_client_auth::ProofOfPossession;
use super::provider;
use super::resumption::ClientSessions;

/// The interval at which the files are checked for changes.
pub(super) const WATCH_INTERVAL: Duration = Duration::from_secs(10);

/// TLS for a port. Disabled unless a certificate is set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServerTlsConfig {
    /// PEM file with the port's certificate, followed by its intermediates. Reloaded when it changes.
    pub cert: Option<PathBuf>,
    /// PEM file with the certificate's private key.
    pub key: Option<PathBuf>,
    /// PEM file with CA certificates. If set, clients must present a certificate issued by one of them. Reloaded when
    /// it changes.
    pub client_cas: Option<PathBuf>,
}

impl ServerTlsConfig {
    /// Validates the settings without opening any file. `key` is the path of this section in the configuration.
    pub fn validate(&self, key: &str) -> Result<(), Invalid> {
        reject_empty_paths(
            key,
            [("cert", &self.cert), ("key", &self.key), ("client_cas", &self.client_cas)],
        )?;
        match (&self.cert, &self.key, &self.client_cas) {
            (Some(_), None, _) => Err(Invalid::new(key, "missing key; cert and key go together")),
            (None, Some(_), _) => Err(Invalid::new(key, "missing cert; cert and key go together")),
            (None, None, Some(_)) => Err(Invalid::new(
                format!("{key}.client_cas"),
                "requires cert and key; without them the port has no TLS",
            )),
            _ => Ok(()),
        }
    }
}

/// The loaded TLS state of a port, which is cheap to clone.
#[derive(Debug, Clone)]
pub struct ServerTls {
    store: Arc<CertStore>,
    /// The certificate files. The lock is held while their certificates in `store` change.
    files: Arc<Mutex<CertFiles>>,
    /// Whether certificates are added at run time, by ACME.
    is_managed: bool,
    pub(super) clients: Option<Arc<LiveClientVerifier>>,
    optional_certs: Arc<OptionalCerts>,
}

/// The setting of [`ServerTls::request_client_certs`], which a port's acceptors share.
#[derive(Debug, Default)]
struct OptionalCerts {
    is_requested: AtomicBool,
    /// The number of times that it was set. A session is resumed only in the generation in which it began.
    generation: AtomicU64,
}

/// The acceptor of a port, which follows [`ServerTls::request_client_certs`]. It is cheap to clone.
#[derive(Clone)]
pub struct ServerAcceptor {
    /// The configuration for handshakes that request no certificate.
    pub(super) anonymous: Arc<ServerConfig>,
    /// The variant of `anonymous` for a client that prefers P-384.
    anonymous_p384: Arc<ServerConfig>,
    sessions: Arc<ClientSessions>,
    pub(super) clients: Option<Arc<LiveClientVerifier>>,
    optional_certs: Arc<OptionalCerts>,
}

impl ServerAcceptor {
    /// Performs the handshake of one connection.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(&self, io: T) -> io::Result<TlsStream<T>> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), io).await?;
        let config = self.config(start.client_hello().named_groups().unwrap_or_default());
        start.into_stream(config.map_err(io::Error::other)?).await
    }

    /// The configuration for a client that offers these key exchange groups.
    pub(super) fn config(&self, groups: &[NamedGroup]) -> Result<Arc<ServerConfig>, rustls::Error> {
        let base = if prefers_p384(groups) { &self.anonymous_p384 } else { &self.anonymous };
        if self.clients.is_none() && !self.optional_certs.is_requested.load(Relaxed) {
            return Ok(base.clone());
        }
        let generation = match &self.clients {
            Some(clients) => clients.generation(),
            None => self.optional_certs.generation.load(Relaxed),
        };
        self.sessions.config(base, generation).map(Arc::new)
    }

    /// Whether handshakes verify client certificates against `client_cas`. If not, a certificate may be from anyone.
    pub fn verifies_clients(&self) -> bool {
        self.clients.is_some()
    }
}

impl ServerTls {
    /// Loads the files. Returns `None` if TLS is disabled.
    ///
    /// # Errors
    /// If a file is missing or is not PEM, or the key does not match the certificate.
    pub fn load(config: &ServerTlsConfig) -> Result<Option<ServerTls>, TlsError> {
        if config.cert.is_none() || config.key.is_none() {
            return Ok(None);
        }
        ServerTls::load_files(config, Vec::new()).map(Some)
    }

    /// Loads the files like [`ServerTls::load`], and `more` pairs of certificate and key files, for a port whose
    /// certificates may come from ACME. The port has TLS even without a file, and accepts `tls-alpn-01` validations.
    ///
    /// # Errors
    /// See [`ServerTls::load`].
    pub fn load_managed(
        config: &ServerTlsConfig,
        more: Vec<(PathBuf, PathBuf)>,
    ) -> Result<ServerTls, TlsError> {
        Ok(ServerTls { is_managed: true, ..ServerTls::load_files(config, more)? })
    }

    fn load_files(config: &ServerTlsConfig, more: Vec<(PathBuf, PathBuf)>) -> Result<ServerTls, TlsError> {
        let paths: Vec<_> = config.cert.clone().zip(config.key.clone()).into_iter().chain(more).collect();
        let (files, certs) = CertFiles::load(paths)?;
        let clients = config.client_cas.clone().map(LiveClientVerifier::load).transpose()?;
        Ok(ServerTls {
            store: Arc::new(CertStore::new(certs)),
            files: Arc::new(Mutex::new(files)),
            is_managed: false,
            clients: clients.map(Arc::new),
            optional_certs: Arc::default(),
        })
    }

    /// Builds a rustls configuration for long-lived connections, without ALPN protocols or resumption.
    ///
    /// # Errors
    /// This never fails in practice, since the protocol versions are rustls's defaults.
    pub fn config(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let builder = match self.clients.clone() {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(self.store.clone());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Arc::new(config))
    }

    /// Builds an acceptor that offers these ALPN protocols. Without any, it ignores ALPN and takes no ACME validation.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn acceptor(&self, protocols: &[&str]) -> Result<ServerAcceptor, TlsError> {
        let mut alpn: Vec<_> = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        // With any protocol in the list, rustls rejects the clients that offer only others.
        if self.is_managed && !protocols.is_empty() {
            alpn.push(ACME_TLS_ALPN.to_vec());
        }

        let ticketer = ticketer()?;
        let anonymous = |provider| {
            let builder =
                ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
            let mut config = builder.with_no_client_auth().with_cert_resolver(self.store.clone());
            config.ticketer = ticketer.clone();
            config.alpn_protocols = alpn.clone();
            Ok::<_, TlsError>(Arc::new(config))
        };
        let verifier: Arc<dyn ClientCertVerifier> = match &self.clients {
            Some(clients) => clients.clone(),
            None => Arc::new(ProofOfPossession::default()),
        };
        Ok(ServerAcceptor {
            anonymous: anonymous(provider_without_p384())?,
            anonymous_p384: anonymous(provider())?,
            sessions: ClientSessions::new(verifier)?,
            clients: self.clients.clone(),
            optional_certs: self.optional_certs.clone(),
        })
    }

    /// Sets whether new handshakes of a [`ServerAcceptor`] request an optional client certificate. They check only that
    /// the client holds its key. Earlier sessions can no longer be resumed, since the rules may want another
    /// certificate. This has no effect on a port with `client_cas`.
    pub fn request_client_certs(&self, on: bool) {
        self.optional_certs.generation.fetch_add(1, Relaxed);
        self.optional_certs.is_requested.store(on, Relaxed);
    }

    /// The current default certificate, with its chain. A port without certificate files has none.
    pub fn chain(&self) -> Option<Arc<CertifiedKey>> {
        self.store.select(None)
    }

    /// The current certificates of `client_cas`.
    pub fn client_cas(&self) -> &[CertificateDer<'static>] {
        self.clients.as_deref().map(LiveClientVerifier::certificates).unwrap_or_default()
    }

    /// The current certificates from files.
    pub fn file_certificates(&self) -> Vec<Arc<CertifiedKey>> {
        self.store.files.load().all.clone()
    }

    /// Replaces all certificate files, for future handshakes.
    pub fn replace_files(&self, LoadedCertFiles(files, certs): LoadedCertFiles) {
        let mut current = self.files.lock();
        *current = files;
        self.store.replace(certs);
    }

    /// Whether a certificate file covers a lowercase name or wildcard.
    pub fn has_file_for(&self, name: &str) -> bool {
        self.store.files.load().index.find(name).is_some()
    }

    /// Sets or removes the managed certificate of a lowercase name or wildcard. Files take precedence.
    pub fn set_managed(&self, name: &str, cert: Option<Arc<CertifiedKey>>) {
        self.store.managed.write().set(name, cert);
    }

    /// Sets or removes the certificate for `tls-alpn-01` validations of a lowercase name.
    pub fn set_challenge(&self, name: &str, cert: Option<Arc<CertifiedKey>>) {
        self.store.challenges.write().set(name, cert);
    }

    /// Checks that the file of `client_cas` is unchanged or valid.
    ///
    /// # Errors
    /// If [`ServerTls::reload_client_cas`] would ignore the file, and keep the previous CAs.
    pub fn check_client_cas(&self) -> Result<(), TlsError> {
        self.clients.as_ref().map_or(Ok(()), |clients| clients.check())
    }

    /// Reloads the file of `client_cas` if it has changed, and returns whether it did.
    pub fn reload_client_cas(&self) -> bool {
        self.clients.as_ref().is_some_and(|clients| clients.reload())
    }

    /// Reloads changed files until `stop` is canceled. Invalid files are logged and ignored. Calls `on_client_cas`
    /// after the client CAs have changed.
    pub async fn watch(self, stop: CancellationToken, on_client_cas: impl Fn()) {
        while stop.run_until_cancelled(tokio::time::sleep(WATCH_INTERVAL)).await.is_some() {
            // There may be thousands of files, so a blocking task reads them. It fails only if the runtime is shutting
            // down.
            let files = self.files.clone();
            let store = self.store.clone();
            let _ = tokio::task::spawn_blocking(move || files.lock().reload(&store)).await;
            if self.reload_client_cas() {
                on_client_cas();
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn incomplete_settings_are_rejected() {
        let config = |cert: bool, key: bool, cas: bool| ServerTlsConfig {
            cert: cert.then(|| "c".into()),
            key: key.then(|| "k".into()),
            client_cas: cas.then(|| "a".into()),
        };
        let message = |config: ServerTlsConfig| config.validate("proxy.tls").unwrap_err().message;
        assert!(message(config(true, false, false)).contains("missing key"));
        assert!(message(config(false, true, false)).contains("missing cert"));
        assert!(message(config(false, false, true)).contains("no TLS"));
        assert_eq!(config(true, true, true).validate("proxy.tls"), Ok(()));
        assert_eq!(config(false, false, false).validate("proxy.tls"), Ok(()));
    }

    #[test]
    fn acme_adds_its_protocol_only_where_others_are_negotiated() {
        let tls = ServerTls::load_managed(&ServerTlsConfig::default(), Vec::new()).unwrap();
        let offered =
            |protocols| tls.acceptor(protocols).unwrap().config(&[]).unwrap().alpn_protocols.clone();
        assert_eq!(offered(&["h2"]), [b"h2", ACME_TLS_ALPN]);
        assert!(offered(&[]).is_empty());
    }
}
