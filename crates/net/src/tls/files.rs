//! Loading of certificates and keys from PEM files.

use std::path::{Path, PathBuf};

use piko_units::Invalid;
use piko_units::file::read_pem;
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::provider;
use super::x509::Fields;

const MALFORMED_PEM: &str = "malformed PEM; is the file complete, with its line breaks and its END line?";

/// Rejects empty paths. An unset variable expands to one, which would silently disable TLS or client authentication.
pub(super) fn reject_empty_paths(section: &str, files: [(&str, &Option<PathBuf>); 3]) -> Result<(), Invalid> {
    let empty = files.iter().find(|(_, file)| file.as_ref().is_some_and(|file| file.as_os_str().is_empty()));
    match empty {
        Some((key, _)) => {
            Err(Invalid::new(format!("{section}.{key}"), "is empty; set a path or remove the key"))
        }
        None => Ok(()),
    }
}

/// An error in setting up TLS.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TlsError {
    /// A file is missing or invalid.
    #[error("{}: {message}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file.
        message: String,
    },
    /// rustls rejected the certificate or the key.
    #[error("certificate and key: {0}")]
    Pair(#[from] rustls::Error),
}

impl TlsError {
    pub(super) fn file(path: &Path, message: impl ToString) -> Self {
        TlsError::File { path: path.to_owned(), message: message.to_string() }
    }
}

/// Loads a certificate chain and its key, and checks that they belong together.
pub(super) fn certified_key(cert: &Path, key: &Path) -> Result<CertifiedKey, TlsError> {
    let chain = certificates(cert)?;
    let unsupported = "unsupported private key; use RSA of 2048 bits or more, P-256, P-384 or Ed25519";
    let signer = provider().key_provider.load_private_key(private_key(key)?);
    let signer = signer.map_err(|_| TlsError::file(key, unsupported))?;

    // `CertifiedKey::keys_match` would refuse a version 1 certificate.
    let leaf =
        Fields::parse(&chain[0]).ok_or_else(|| TlsError::file(cert, "not a valid X.509 certificate"))?;
    if signer.public_key().is_some_and(|public_key| public_key.as_ref() != leaf.public_key) {
        let message = format!(
            "certificate and key do not match: {} is not the key of the first certificate in this file",
            key.display()
        );
        return Err(TlsError::file(cert, message));
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// Loads a trust file, as trust anchors and as the certificates themselves.
pub(super) fn trust_store(path: &Path) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), TlsError> {
    let mut roots = RootCertStore::empty();
    let certificates = certificates(path)?;
    for (index, cert) in certificates.iter().enumerate() {
        let invalid =
            |e| TlsError::file(path, format!("certificate {} is not usable as a root: {e}", index + 1));
        roots.add(cert.clone()).map_err(invalid)?;
    }
    Ok((roots, certificates))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = read_pem(path).map_err(|e| TlsError::file(path, e))?;
    let certs = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let certs = certs.map_err(|_| TlsError::file(path, MALFORMED_PEM))?;
    if certs.is_empty() {
        let message = "no certificate in it; expected PEM (-----BEGIN CERTIFICATE-----). Convert a DER file with \
                       `openssl x509 -inform der -in FILE`";
        return Err(TlsError::file(path, message));
    }
    Ok(certs)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = read_pem(path).map_err(|e| TlsError::file(path, e))?;
    // The parser's own errors are replaced, because they quote lines of the file, which is secret.
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|e| {
        let message = match e {
            _ if text.contains("ENCRYPTED") => {
                "the private key is encrypted; decrypt it with `openssl pkey -in FILE`"
            }
            pem::Error::NoItemsFound => "no private key in it; expected PEM (-----BEGIN PRIVATE KEY-----)",
            _ => MALFORMED_PEM,
        };
        TlsError::file(path, message)
    })
}
