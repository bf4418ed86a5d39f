//! Certificate errors that state the cause and the remedy.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};

/// A verification failure with a readable message.
#[derive(thiserror::Error)]
#[error("{0}")]
struct Rejected(String);

/// rustls displays `CertificateError::Other` through `Debug`.
impl fmt::Debug for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Builds a certificate error that displays as `message`.
pub(super) fn rejected(message: impl Into<String>) -> Error {
    CertificateError::Other(OtherError(Arc::new(Rejected(message.into())))).into()
}

/// Replaces the errors for which rustls prints only an enum name. Those that callers match on are kept.
pub(super) fn explain(error: Error) -> Error {
    let Error::InvalidCertificate(cause) = &error else { return error };
    match cause {
        CertificateError::Other(other) => match other.0.downcast_ref::<webpki::Error>() {
            Some(webpki::Error::CaUsedAsEndEntity) => rejected(
                "the certificate is marked as a CA; list that certificate itself as a trusted root, or reissue it with \
                 basicConstraints=CA:FALSE (`piko cert new`)",
            ),
            Some(webpki::Error::UnsupportedCertVersion) => rejected(
                "the certificate is X.509 version 1; list that certificate itself as a trusted root, or reissue it with a \
                 subjectAltName (`piko cert new`)",
            ),
            _ => error,
        },
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => rejected(
            "the certificate has no subjectAltName; list that certificate itself as a trusted root, or reissue it with one \
             (`piko cert new`)",
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => rejected(
            "the certificate uses an unsupported algorithm such as SHA-1; reissue it with SHA-256 and an RSA, \
             P-256, P-384 or Ed25519 key",
        ),
        CertificateError::BadSignature => rejected(
            "a signature does not verify: the trusted root has the issuer's name but another key, or an RSA key is \
             shorter than 2048 bits; check the root file, or reissue the certificate",
        ),
        _ => error,
    }
}

/// Formats an error with all of its causes, and the remedy if a certificate was rejected.
pub fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = String::new();
    for cause in std::iter::successors(Some(error), |error| error.source()) {
        let (message, remedy) = match certificate_error(cause) {
            Some(CertificateError::Other(other)) => (format!("invalid peer certificate: {other}"), ""),
            Some(certificate) => (cause.to_string(), remedy(certificate)),
            None => (cause.to_string(), ""),
        };
        // Many errors repeat the message of their source.
        if text.contains(&message) {
            continue;
        }
        if !text.is_empty() {
            text.push_str(": ");
        }
        text.push_str(&message);
        text.push_str(remedy);
    }
    text
}

fn certificate_error<'a>(mut error: &'a (dyn std::error::Error + 'static)) -> Option<&'a CertificateError> {
    // `io::Error::source` skips the error that it wraps.
    while let Some(inner) = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
        error = inner;
    }
    match error.downcast_ref()? {
        Error::InvalidCertificate(cause) => Some(cause),
        _ => None,
    }
}

fn remedy(error: &CertificateError) -> &'static str {
    match error {
        CertificateError::UnknownIssuer => {
            " (the issuer is not trusted; name its certificate in tls.root_cas)"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            " (connect by a name in the certificate, or set tls.server_name)"
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            " (renew the certificate, or check this machine's clock)"
        }
        _ => "",
    }
}
