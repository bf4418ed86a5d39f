//! Who may connect to a port that asks for certificates. Renewed roots are taken without a restart.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use tracing::{info, warn};

use super::files::{TlsError, provider, trust_store};
use super::hints::explain;
use super::pinned::Pins;
use super::reload::Renewal;

/// Clients with a certificate of a root in a file.
#[derive(Debug)]
pub(super) struct LiveClients {
    path: PathBuf,
    renewal: Mutex<Renewal>,
    first: Version,
}

/// The file as it was read once. All versions are kept, since a handshake borrows the roots' names from them: some
/// kilobytes, a few times a year.
#[derive(Debug)]
struct Version {
    verifier: Arc<dyn ClientCertVerifier>,
    pins: Pins,
    next: OnceLock<Box<Version>>,
}

impl Version {
    fn read(path: &Path) -> Result<Version, TlsError> {
        let (roots, certificates) = trust_store(path)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()).build();
        let verifier = verifier.map_err(|e| TlsError::file(path, e))?;
        Ok(Version { verifier, pins: Pins(certificates), next: OnceLock::new() })
    }
}

impl LiveClients {
    pub(super) fn load(path: PathBuf) -> Result<LiveClients, TlsError> {
        let renewal = Mutex::new(Renewal::begin([&path]));
        Ok(LiveClients { first: Version::read(&path)?, path, renewal })
    }

    /// Takes the file as it is now, if it has changed. What is wrong with it is logged, and the old roots stay.
    pub(super) fn renew(&self) {
        let path = self.path.display();
        match self.renewal.lock().renew(|| Version::read(&self.path)) {
            None => {}
            Some(Ok(version)) => {
                // Only the one task that watches the files adds a version.
                let _ = self.newest().next.set(Box::new(version));
                info!(%path, "roots of clients renewed");
            }
            Some(Err(error)) => warn!(%path, %error, "renewed roots of clients refused, the old ones stay"),
        }
    }

    fn newest(&self) -> &Version {
        let mut newest = &self.first;
        while let Some(next) = newest.next.get() {
            newest = next;
        }
        newest
    }
}

impl ClientCertVerifier for LiveClients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.newest().verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let Version { verifier, pins, .. } = self.newest();
        match pins.find(cert) {
            Some(pinned) => pinned.verify_validity(now).map(|()| ClientCertVerified::assertion()),
            None => verifier.verify_client_cert(cert, chain, now).map_err(explain),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Version { verifier, pins, .. } = self.newest();
        match pins.find(cert) {
            Some(pinned) => pinned.verify_tls12_signature(
                message,
                signature,
                &provider().signature_verification_algorithms,
            ),
            None => verifier.verify_tls12_signature(message, cert, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Version { verifier, pins, .. } = self.newest();
        match pins.find(cert) {
            Some(pinned) => pinned.verify_tls13_signature(
                message,
                signature,
                &provider().signature_verification_algorithms,
            ),
            None => verifier.verify_tls13_signature(message, cert, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.newest().verifier.supported_verify_schemes()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::tls::reload::rewrite;

    #[test]
    fn renewed_roots_decide_who_may_connect() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cas");
        let pair = || rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
        let (first, second) = (pair(), pair());
        std::fs::write(&path, first.cert.pem()).unwrap();
        let clients = LiveClients::load(path.clone()).unwrap();
        let takes = |pair: &rcgen::CertifiedKey<rcgen::KeyPair>| {
            clients.verify_client_cert(pair.cert.der(), &[], UnixTime::now()).is_ok()
        };
        assert!(takes(&first) && !takes(&second));
        rewrite(&path, &second.cert.pem());
        clients.renew();
        assert!(!takes(&first) && takes(&second));
        rewrite(&path, "half a fi");
        clients.renew();
        assert!(takes(&second), "what cannot be read changes nothing");
    }
}
