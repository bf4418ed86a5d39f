//! A certificate or the account, as nodes store and exchange it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use piko_net::tls::provider;
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;

/// The name of the account's record, which no certificate can have.
pub(super) const ACCOUNT: &str = "_account";
/// How long an expired certificate is kept, in seconds.
const RETENTION: i64 = 30 * 24 * 3600;

/// Not `Debug`, because it holds a private key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) name: String,
    /// The directory URL of the certificate authority.
    pub(super) directory: String,
    /// Start of the validity period, in Unix seconds.
    pub(super) not_before: i64,
    /// A certificate's expiry or the account's creation, in Unix seconds. The latest wins.
    pub(super) version: i64,
    /// PEM. Empty for the account.
    pub(super) chain: String,
    /// PEM, or the account's credentials.
    pub(super) key: String,
}

impl Record {
    pub(super) fn certificate(
        name: &str,
        directory: &str,
        chain: String,
        key: String,
    ) -> Result<Record, String> {
        let (name, directory) = (name.to_owned(), directory.to_owned());
        let record = Record { name, directory, not_before: 0, version: 0, chain, key };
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
        let (name, directory) = (ACCOUNT.to_owned(), directory.to_owned());
        Record { name, directory, not_before: 0, version, chain: String::new(), key: credentials }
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

    /// When to renew. A margin that exceeds the lifetime is ignored, since it would cause endless orders. So would
    /// one that is slightly shorter, because authorities backdate certificates.
    pub(super) fn renew_at(&self, renew_before: Duration) -> i64 {
        let lifetime = self.version.saturating_sub(self.not_before);
        let margin =
            i64::try_from(renew_before.as_secs()).ok().filter(|margin| (1..lifetime).contains(margin));
        self.version.saturating_sub(margin.unwrap_or(lifetime / 3).min(lifetime - lifetime / 10))
    }
}

/// Whether a record is of a certificate that expired long ago.
pub(super) fn is_obsolete(name: &str, version: i64, now: i64) -> bool {
    name != ACCOUNT && version < now - RETENTION
}

/// The current Unix time in seconds.
pub(super) fn now() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_secs()).unwrap_or(i64::MAX)
}

/// Formats Unix seconds as RFC 3339.
pub(super) fn rfc3339(time: i64) -> String {
    /// The end of the year 9999, beyond which formatting fails.
    const MAX: i64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.clamp(0, MAX).unsigned_abs()))
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_leaves_the_margin_or_a_third_of_the_lifetime() {
        let record = Record { not_before: 100, ..Record::account("", String::new(), 190) };
        let renew_at = |margin| record.renew_at(Duration::from_secs(margin));
        assert_eq!([renew_at(0), renew_at(10), renew_at(90)], [160, 180, 160]);
    }

    #[test]
    fn no_margin_makes_a_new_certificate_due() {
        let record = Record { not_before: -60, ..Record::account("ca", String::new(), 86_400) };
        for (hours, renew_at) in [(0, 57_580), (1, 82_800), (24, 8586), (48, 57_580)] {
            assert_eq!(record.renew_at(Duration::from_hours(hours)), renew_at, "{hours}");
        }
    }
}
