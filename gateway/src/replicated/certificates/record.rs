//! A certificate or the account, as nodes store and exchange it.

use std::time::{Duration, UNIX_EPOCH};

use instant_acme::CertificateIdentifier;
use piko_net::tls::provider;
use piko_units::unix_time;
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, Der, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use x509_parser::extensions::ParsedExtension;

/// The name of the account's record, which no certificate can have.
pub(super) const ACCOUNT: &str = "_account";
/// How long an expired certificate is kept, in seconds.
const RETENTION: i64 = 30 * 24 * 3600;

/// Not `Debug`, because it holds a private key.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) name: String,
    /// The directory URL of the certificate authority.
    pub(super) directory: String,
    /// Start of the validity period, in Unix seconds.
    pub(super) not_before: i64,
    /// A certificate's expiry or the account's creation, in Unix seconds.
    pub(super) version: i64,
    /// PEM. Empty for the account.
    pub(super) chain: String,
    /// PEM, or the account's credentials.
    pub(super) key: String,
    /// When a certificate was obtained, in Unix seconds. 0 if it is from 0.3.0.
    #[serde(default)]
    pub(super) issued: i64,
    /// Whether a certificate replaced one that was in the first tenth of its lifetime.
    #[serde(default)]
    pub(super) is_early_renewal: bool,
    /// The account's contact URL, if it is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) contact: String,
}

impl Record {
    pub(super) fn certificate(
        name: &str,
        directory: &str,
        chain: String,
        key: String,
    ) -> Result<Record, String> {
        let name = name.to_owned();
        let directory = directory.to_owned();
        let record = Record { name, directory, chain, key, ..Record::default() };
        let certified = record.certified_key()?;
        let leaf = certified.cert.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        let (_, leaf) = leaf.ok_or("the certificate is not valid X.509")?;
        let validity = leaf.validity();
        Ok(Record {
            not_before: validity.not_before.timestamp(),
            version: validity.not_after.timestamp(),
            ..record
        })
    }

    pub(super) fn account(directory: &str, credentials: String, version: i64) -> Record {
        let name = ACCOUNT.to_owned();
        let directory = directory.to_owned();
        Record { name, directory, version, key: credentials, ..Record::default() }
    }

    /// Parses a certificate, and checks that the key belongs to it.
    pub(super) fn certified_key(&self) -> Result<CertifiedKey, String> {
        let chain = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(|_| "the certificate is not valid PEM")?;
        let key =
            PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(|_| "the key is not valid PEM")?;
        CertifiedKey::from_der(chain, key, &provider())
            .map_err(|error| format!("unusable certificate: {error}"))
    }

    /// Orders the records of a name. The expiry alone cannot, because a new certificate may have a shorter lifetime.
    pub(super) fn revision(&self) -> (i64, i64) {
        (self.issued, self.version)
    }

    /// Marks a new certificate as the successor of `current`.
    pub(super) fn succeeding(self, current: Option<&Record>, now: i64) -> Record {
        let Some(current) = current else { return Record { issued: now, ..self } };
        let start = current.not_before.max(current.issued);
        let is_early_renewal =
            current.directory == self.directory && now - start <= (current.version - start) / 10;
        Record { issued: now.max(current.issued.saturating_add(1)), is_early_renewal, ..self }
    }

    /// The certificate's identifier (RFC 9773, section 4.1).
    pub(super) fn identifier(&self) -> Option<CertificateIdentifier<'static>> {
        let der = CertificateDer::from_pem_slice(self.chain.as_bytes()).ok()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(&der).ok()?;
        let key_id = leaf.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        })?;
        Some(CertificateIdentifier::new(Der::from_slice(key_id.0), Der::from_slice(leaf.raw_serial())))
    }
}

/// Whether a record is of a certificate that expired long ago.
pub(super) fn is_obsolete(name: &str, version: i64, now: i64) -> bool {
    name != ACCOUNT && version < now - RETENTION
}

/// The current Unix time in seconds.
pub(super) fn now() -> i64 {
    i64::try_from(unix_time().as_secs()).unwrap_or(i64::MAX)
}

/// Formats Unix seconds as RFC 3339.
pub(super) fn rfc3339(time: i64) -> String {
    /// The end of the year 9999, beyond which formatting fails.
    const MAX: i64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.clamp(0, MAX).unsigned_abs()))
        .to_string()
}
