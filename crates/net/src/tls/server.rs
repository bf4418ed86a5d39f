//! TLS on a port of our own. A renewed certificate is taken without a restart.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use piko_units::Invalid;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::client_auth::LiveClients;
use super::files::{TlsError, certified_key, provider, refuse_unnamed};
use super::reload::Renewal;

/// How often the files are looked at.
const WATCH: Duration = Duration::from_secs(10);

/// TLS on a port. Off without a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServerTlsConfig {
    /// PEM file of the port's certificate and those that lead to its root. Read again when it changes.
    pub cert: Option<PathBuf>,
    /// PEM file of its key.
    pub key: Option<PathBuf>,
    /// PEM file of roots: only clients with a certificate of one of them may connect. Read again when it changes.
    pub client_cas: Option<PathBuf>,
}

impl ServerTlsConfig {
    /// Checks what can be checked without opening a file. `key`: where this stands in the file.
    pub fn validate(&self, key: &str) -> Result<(), Invalid> {
        refuse_unnamed(key, [("cert", &self.cert), ("key", &self.key), ("client_cas", &self.client_cas)])?;
        match (&self.cert, &self.key, &self.client_cas) {
            (Some(_), None, _) => Err(Invalid::new(key, "missing key; cert and key go together")),
            (None, Some(_), _) => Err(Invalid::new(key, "missing cert; cert and key go together")),
            (None, None, Some(_)) => Err(Invalid::new(
                format!("{key}.client_cas"),
                "means nothing without cert and key: the port speaks no TLS",
            )),
            _ => Ok(()),
        }
    }
}

/// TLS on a port, ready to use. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ServerTls {
    cert: Arc<LiveCert>,
    clients: Option<Arc<LiveClients>>,
}

impl ServerTls {
    /// Reads the files. `None`: the port speaks no TLS.
    ///
    /// # Errors
    /// If a file is missing, is no PEM, or certificate and key do not fit.
    pub fn load(config: &ServerTlsConfig) -> Result<Option<ServerTls>, TlsError> {
        let Some((cert, key)) = config.cert.clone().zip(config.key.clone()) else { return Ok(None) };
        let cert = Arc::new(LiveCert::load(cert, key)?);
        let clients = config.client_cas.clone().map(LiveClients::load).transpose()?;
        Ok(Some(ServerTls { cert, clients: clients.map(Arc::new) }))
    }

    /// For an acceptor of ours, which speaks HTTP/1.1.
    ///
    /// # Errors
    /// None that can happen: the protocol versions are the library's own.
    pub fn config(&self) -> Result<Arc<ServerConfig>, TlsError> {
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let builder = match &self.clients {
            Some(clients) => builder.with_client_cert_verifier(clients.clone()),
            None => builder.with_no_client_auth(),
        };
        Ok(Arc::new(builder.with_cert_resolver(self.cert.clone())))
    }

    /// The certificate and what leads to its root, as they are now.
    pub fn chain(&self) -> Arc<CertifiedKey> {
        self.cert.current.load_full()
    }

    /// Takes renewed files, until stopped. What is wrong with them is logged, and the old ones stay.
    pub async fn watch(self, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(WATCH)).await.is_some() {
            self.cert.renew();
            self.clients.iter().for_each(|clients| clients.renew());
        }
    }
}

/// A certificate and key that can be replaced.
#[derive(Debug)]
struct LiveCert {
    cert: PathBuf,
    key: PathBuf,
    renewal: Mutex<Renewal>,
    current: ArcSwap<CertifiedKey>,
}

impl LiveCert {
    fn load(cert: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        let renewal = Mutex::new(Renewal::begin([&cert, &key]));
        let current = ArcSwap::from_pointee(certified_key(&cert, &key)?);
        Ok(LiveCert { cert, key, renewal, current })
    }

    fn renew(&self) {
        let cert = self.cert.display();
        match self.renewal.lock().renew(|| certified_key(&self.cert, &self.key)) {
            None => {}
            Some(Ok(renewed)) => {
                self.current.store(Arc::new(renewed));
                info!(%cert, "certificate renewed");
            }
            Some(Err(error)) => warn!(%cert, %error, "renewed certificate refused, the old one stays"),
        }
    }
}

impl ResolvesServerCert for LiveCert {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::tls::reload::rewrite;

    #[test]
    fn a_renewed_certificate_is_taken_and_a_bad_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let pair = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (first, second) = (pair(), pair());
        let [cert, key] = ["cert", "key"].map(|file| dir.path().join(file));
        let write = |cert_text: &str, pair: &rcgen::CertifiedKey<rcgen::KeyPair>| {
            rewrite(&cert, cert_text);
            rewrite(&key, &pair.signing_key.serialize_pem());
        };
        write(&first.cert.pem(), &first);
        let live = LiveCert::load(cert.clone(), key.clone()).unwrap();
        let serves = |pair: &rcgen::CertifiedKey<_>| live.current.load().cert[0] == *pair.cert.der();
        assert!(serves(&first));
        write(&second.cert.pem(), &second);
        live.renew();
        assert!(serves(&second));
        write("half a fi", &second);
        live.renew();
        assert!(serves(&second));
        // The key of another certificate.
        write(&first.cert.pem(), &second);
        live.renew();
        assert!(serves(&second));
    }

    #[test]
    fn what_does_not_go_together_is_named() {
        let config = |cert: bool, key: bool, cas: bool| ServerTlsConfig {
            cert: cert.then(|| "c".into()),
            key: key.then(|| "k".into()),
            client_cas: cas.then(|| "a".into()),
        };
        let says = |config: ServerTlsConfig| config.validate("proxy.tls").unwrap_err().message;
        assert!(says(config(true, false, false)).contains("missing key"));
        assert!(says(config(false, true, false)).contains("missing cert"));
        assert!(says(config(false, false, true)).contains("no TLS"));
        assert_eq!(config(true, true, true).validate("proxy.tls"), Ok(()));
        assert_eq!(config(false, false, false).validate("proxy.tls"), Ok(()));
    }
}
