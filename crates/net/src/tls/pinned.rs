//! Certificate pinning: a peer certificate that is itself listed in `root_cas` or `client_cas`.
//!
//! webpki refuses a CA certificate as an end entity, and any version 1 certificate. `openssl req -x509` makes the first
//! kind and `openssl x509 -req` the second, and OpenSSL clients accept both once they are named as roots. A pinned
//! certificate needs no chain. Its validity period, its name and the handshake signature are still checked.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error};

use super::hints::rejected;
use super::x509::Fields;

/// The certificates of a trust file.
#[derive(Debug, Default)]
pub(super) struct Pins(pub(super) Vec<CertificateDer<'static>>);

/// A peer certificate that is byte for byte one of the [`Pins`].
pub(super) struct Pinned<'a> {
    der: &'a CertificateDer<'a>,
    fields: Fields<'a>,
}

impl Pins {
    pub(super) fn find<'a>(&self, der: &'a CertificateDer<'a>) -> Option<Pinned<'a>> {
        if !self.0.iter().any(|pin| pin.as_ref() == der.as_ref()) {
            return None;
        }
        Some(Pinned { der, fields: Fields::parse(der)? })
    }
}

impl Pinned<'_> {
    pub(super) fn verify_validity(&self, now: UnixTime) -> Result<(), Error> {
        match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
            now if now < self.fields.not_before => Err(CertificateError::NotValidYet.into()),
            now if now > self.fields.not_after => Err(CertificateError::Expired.into()),
            _ => Ok(()),
        }
    }

    /// Checks that the certificate is for `name`. The common name counts only if there are no subject alternative names
    /// (RFC 6125, section 6.4.4).
    pub(super) fn verify_name(&self, name: &ServerName<'_>) -> Result<(), Error> {
        if self.fields.has_alt_names {
            return verify_server_name(&ParsedCertificate::try_from(self.der)?, name);
        }

        let host = name.to_str();
        let common_name = self.fields.common_name.unwrap_or_default();
        // A wildcard matches exactly one label, so only the parent domains are compared.
        let (host, pattern) = match (name, common_name.strip_prefix("*."), host.split_once('.')) {
            (ServerName::DnsName(_), Some(domain), Some((_, parent))) => (parent, domain),
            _ => (&*host, common_name),
        };
        if host.eq_ignore_ascii_case(pattern) {
            return Ok(());
        }
        Err(rejected(format!(
            "the certificate is for {common_name:?}, not {:?}; connect by that name, or set tls.server_name",
            name.to_str()
        )))
    }

    pub(super) fn verify_tls12_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        let public_key = SubjectPublicKeyInfoDer::from(self.fields.public_key);
        let key =
            webpki::RawPublicKeyEntity::try_from(&public_key).map_err(|_| CertificateError::BadEncoding)?;
        // A TLS 1.2 scheme does not name the curve, so several algorithms may apply.
        let candidates = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let is_valid = candidates
            .flat_map(|(_, algorithms)| algorithms.iter())
            .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    pub(super) fn verify_tls13_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.fields.public_key.into(), signed, algorithms)
    }
}
