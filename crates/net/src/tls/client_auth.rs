//! Client certificate verification. Renewed CA certificates are picked up without a restart.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use tracing::{info, warn};

use super::files::{TlsError, trust_store};
use super::hints::explain;
use super::pinned::Pins;
use super::provider;
use super::reload::FileWatcher;

/// Accepts client certificates that chain to, or are pinned in, a CA file.
#[derive(Debug)]
pub(super) struct LiveClientVerifier {
    path: PathBuf,
    watcher: Mutex<FileWatcher>,
    /// The version loaded at startup, which heads the list of later ones.
    first: Version,
    /// The number of times that the file has changed.
    generation: AtomicU64,
}

/// One loaded version of the file. Old versions are never freed, because handshakes borrow the root names from them.
/// That costs a few kilobytes, a few times a year.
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

    fn verify(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.pins.find(cert) {
            Some(pinned) => pinned.verify_validity(now).map(|()| ClientCertVerified::assertion()),
            None => self.verifier.verify_client_cert(cert, chain, now).map_err(explain),
        }
    }
}

/// A CA file for verifying client certificates after the handshake, by the same rules as `client_cas`.
#[derive(Debug)]
pub struct ClientCas(Version);

impl ClientCas {
    /// Reads the file once.
    ///
    /// # Errors
    /// If the file is missing or holds no usable certificate.
    pub fn load(path: &Path) -> Result<ClientCas, TlsError> {
        Version::read(path).map(ClientCas)
    }

    /// Verifies a chain of DER certificates, leaf first. The handshake must have proved possession of the leaf's key.
    ///
    /// # Errors
    /// If the chain is not trusted, not currently valid, or not meant for client authentication.
    pub fn verify(&self, chain: &[Vec<u8>]) -> Result<(), Error> {
        self.verify_at(chain, SystemTime::now())
    }

    /// Verifies a chain like [`ClientCas::verify`], but as of `time`.
    ///
    /// # Errors
    /// If the chain is not trusted, not valid at that time, or not meant for client authentication.
    pub fn verify_at(&self, chain: &[Vec<u8>], time: SystemTime) -> Result<(), Error> {
        let time = UnixTime::since_unix_epoch(time.duration_since(UNIX_EPOCH).unwrap_or_default());
        let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
        let (leaf, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.0.verify(leaf, intermediates, time).map(|_| ())
    }

    /// Whether this file and `other` hold the same certificates, and so trust the same chains.
    pub fn has_same_certificates(&self, other: &ClientCas) -> bool {
        self.0.pins.0 == other.0.pins.0
    }
}

impl LiveClientVerifier {
    pub(super) fn load(path: PathBuf) -> Result<LiveClientVerifier, TlsError> {
        let watcher = Mutex::new(FileWatcher::new([&path]));
        Ok(LiveClientVerifier { first: Version::read(&path)?, path, watcher, generation: AtomicU64::new(0) })
    }

    /// Reloads the file if it changed, and returns whether it did. An invalid file is logged and ignored.
    pub(super) fn reload(&self) -> bool {
        let path = self.path.display();
        let mut watcher = self.watcher.lock();
        match watcher.reload_if_changed(|| Version::read(&self.path)) {
            None => false,
            Some(Ok(version)) => {
                // This cannot fail, because versions are appended only under the watcher's lock.
                let _ = self.newest().next.set(Box::new(version));
                self.generation.fetch_add(1, Release);
                info!(%path, "client CA certificates renewed");
                true
            }
            Some(Err(error)) => {
                warn!(%path, %error, "renewed client CA certificates are invalid; keeping the previous ones");
                false
            }
        }
    }

    /// Checks that [`LiveClientVerifier::reload`] would not ignore a change.
    pub(super) fn check(&self) -> Result<(), TlsError> {
        if self.watcher.lock().has_changed() {
            Version::read(&self.path)?;
        }
        Ok(())
    }

    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Acquire)
    }

    pub(super) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.newest().pins.0
    }

    fn newest(&self) -> &Version {
        let mut newest = &self.first;
        while let Some(next) = newest.next.get() {
            newest = next;
        }
        newest
    }
}

impl ClientCertVerifier for LiveClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.newest().verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.newest().verify(cert, chain, now)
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
    fn clients_are_verified_with_renewed_roots() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cas");
        let pair = || rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
        let first = pair();
        let second = pair();
        std::fs::write(&path, first.cert.pem()).unwrap();
        let clients = LiveClientVerifier::load(path.clone()).unwrap();
        let accepts = |pair: &rcgen::CertifiedKey<rcgen::KeyPair>| {
            clients.verify_client_cert(pair.cert.der(), &[], UnixTime::now()).is_ok()
        };
        assert!(accepts(&first) && !accepts(&second));
        rewrite(&path, &second.cert.pem());
        clients.reload();
        assert!(!accepts(&first) && accepts(&second));
        rewrite(&path, "truncated");
        clients.reload();
        assert!(accepts(&second), "an invalid file is ignored");
    }
}
