//! A port's certificate and key files, as the source of its [`CertStore`].

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::{info, warn};

use super::cert_store::{CertSet, CertStore};
use super::files::{TlsError, certified_key};
use super::reload::FileWatcher;

/// The files of a port's certificates, in the order of [`CertSet::all`].
#[derive(Debug)]
pub(super) struct CertFiles(Vec<Pair>);

/// Certificate files that have been read, for [`ServerTls::replace_files`](super::ServerTls::replace_files).
#[derive(Debug)]
pub struct LoadedCertFiles(pub(super) CertFiles, pub(super) CertSet);

impl LoadedCertFiles {
    /// Reads pairs of certificate and key files. The first is the default certificate.
    ///
    /// # Errors
    /// If a file is missing or is not PEM, or a key does not match its certificate.
    pub fn load(paths: Vec<(PathBuf, PathBuf)>) -> Result<LoadedCertFiles, TlsError> {
        let (files, certs) = CertFiles::load(paths)?;
        Ok(LoadedCertFiles(files, certs))
    }
}

#[derive(Debug)]
struct Pair {
    cert: PathBuf,
    key: PathBuf,
    watcher: Mutex<FileWatcher>,
}

impl CertFiles {
    /// Loads pairs of certificate and key files. Returns the source and its initial certificates.
    pub(super) fn load(paths: Vec<(PathBuf, PathBuf)>) -> Result<(CertFiles, CertSet), TlsError> {
        let mut pairs = Vec::new();
        let mut certs = Vec::new();
        for (cert, key) in paths {
            let watcher = Mutex::new(FileWatcher::new([&cert, &key]));
            certs.push(Arc::new(certified_key(&cert, &key)?));
            pairs.push(Pair { cert, key, watcher });
        }
        Ok((CertFiles(pairs), CertSet::new(certs)))
    }

    /// Updates `store` if any files changed. Invalid files are logged and ignored.
    pub(super) fn reload(&self, store: &CertStore) {
        let mut certs = store.files.load().all.clone();
        let mut changed = false;
        for (pair, current) in self.0.iter().zip(&mut certs) {
            let cert = pair.cert.display();
            match pair.watcher.lock().reload_if_changed(|| certified_key(&pair.cert, &pair.key)) {
                None => {}
                Some(Ok(renewed)) => {
                    *current = Arc::new(renewed);
                    changed = true;
                    info!(%cert, "certificate renewed");
                }
                Some(Err(error)) => {
                    warn!(%cert, %error, "renewed certificate is invalid; keeping the previous one")
                }
            }
        }
        if changed {
            store.replace(CertSet::new(certs));
        }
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
        let first = pair();
        let second = pair();
        let [cert, key] = ["cert", "key"].map(|file| dir.path().join(file));
        let write = |cert_text: &str, pair: &rcgen::CertifiedKey<rcgen::KeyPair>| {
            rewrite(&cert, cert_text);
            rewrite(&key, &pair.signing_key.serialize_pem());
        };
        write(&first.cert.pem(), &first);
        let (files, certs) = CertFiles::load(vec![(cert.clone(), key.clone())]).unwrap();
        let store = CertStore::new(certs);
        let serves = |pair: &rcgen::CertifiedKey<_>| {
            [None, Some("localhost")]
                .iter()
                .all(|name| store.select(*name).unwrap().cert[0] == *pair.cert.der())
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
