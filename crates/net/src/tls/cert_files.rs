//! A port's certificate and key files, as the source of its [`CertStore`].

use std::path::PathBuf;

use parking_lot::Mutex;
use tracing::{info, warn};

use super::cert_store::{CertSet, CertStore};
use super::files::{TlsError, certified_key};
use super::reload::FileWatcher;

/// The files of the default certificate.
#[derive(Debug)]
pub(super) struct CertFiles {
    cert: PathBuf,
    key: PathBuf,
    watcher: Mutex<FileWatcher>,
}

impl CertFiles {
    /// Returns the source and its initial certificates.
    pub(super) fn load(cert: PathBuf, key: PathBuf) -> Result<(CertFiles, CertSet), TlsError> {
        let watcher = Mutex::new(FileWatcher::new([&cert, &key]));
        let files = CertFiles { cert, key, watcher };
        let certs = files.read()?;
        Ok((files, certs))
    }

    /// Updates `store` if the files changed. Invalid files are logged and ignored.
    pub(super) fn reload(&self, store: &CertStore) {
        let cert = self.cert.display();
        match self.watcher.lock().reload_if_changed(|| self.read()) {
            None => {}
            Some(Ok(certs)) => {
                store.replace(certs);
                info!(%cert, "certificate renewed");
            }
            Some(Err(error)) => {
                warn!(%cert, %error, "renewed certificate is invalid; keeping the previous one")
            }
        }
    }

    fn read(&self) -> Result<CertSet, TlsError> {
        certified_key(&self.cert, &self.key).map(CertSet::new)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::tls::reload::rewrite;

    #[test]
    fn a_renewed_certificate_is_served_and_an_invalid_one_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let pair = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (first, second) = (pair(), pair());
        let [cert, key] = ["cert", "key"].map(|file| dir.path().join(file));
        let write = |cert_text: &str, pair: &rcgen::CertifiedKey<rcgen::KeyPair>| {
            rewrite(&cert, cert_text);
            rewrite(&key, &pair.signing_key.serialize_pem());
        };
        write(&first.cert.pem(), &first);
        let (files, certs) = CertFiles::load(cert.clone(), key.clone()).unwrap();
        let store = CertStore::new(certs);
        let serves = |pair: &rcgen::CertifiedKey<_>| {
            [None, Some("localhost")].iter().all(|name| store.select(*name).cert[0] == *pair.cert.der())
        };
        assert!(serves(&first));
        write(&second.cert.pem(), &second);
        files.reload(&store);
        assert!(serves(&second));
        write("truncated", &second);
        files.reload(&store);
        assert!(serves(&second));
        // The key belongs to another certificate.
        write(&first.cert.pem(), &second);
        files.reload(&store);
        assert!(serves(&second));
    }
}
