//! Server certificate verifiers.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::files::{TlsError, trust_store};
use super::hints::explain;
use super::pinned::Pins;
use super::provider;

/// The system's root certificates. They are loaded once, because parsing them takes milliseconds and an agent may have
/// thousands of HTTPS listeners.
static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// Accepts a certificate that chains to a root or is pinned.
#[derive(Debug)]
pub(super) struct TrustedRoots {
    roots: Arc<RootCertStore>,
    pins: Pins,
    /// The name to verify instead of the host, for clients that cannot set the server name themselves.
    name: Option<ServerName<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustedRoots {
    /// Trusts the certificates in `file`, or the system's without one.
    pub(super) fn load(
        file: Option<&Path>,
        name: Option<ServerName<'static>>,
    ) -> Result<TrustedRoots, TlsError> {
        let (roots, pins) = match file.map(trust_store).transpose()? {
            Some((roots, certificates)) => (Arc::new(roots), Pins(certificates)),
            None => (SYSTEM_ROOTS.clone(), Pins::default()),
        };
        Ok(TrustedRoots { roots, pins, name, algorithms: provider().signature_verification_algorithms })
    }

    pub(super) fn with_system_roots(mut self) -> TrustedRoots {
        if !Arc::ptr_eq(&self.roots, &SYSTEM_ROOTS) {
            Arc::make_mut(&mut self.roots).extend(SYSTEM_ROOTS.roots.iter().cloned());
        }
        self
    }
}

impl ServerCertVerifier for TrustedRoots {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name = self.name.as_ref().unwrap_or(host);
        let verified = match self.pins.find(cert) {
            Some(pinned) => pinned.verify_validity(now).and_then(|()| pinned.verify_name(name)),
            None => ParsedCertificate::try_from(cert).and_then(|cert| {
                verify_server_cert_signed_by_trust_anchor(
                    &cert,
                    &self.roots,
                    chain,
                    now,
                    self.algorithms.all,
                )?;
                verify_server_name(&cert, name)
            }),
        };
        verified.map(|()| ServerCertVerified::assertion()).map_err(explain)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = match self.pins.find(cert) {
            Some(pinned) => pinned.verify_tls12_signature(message, signed, &self.algorithms),
            None => verify_tls12_signature(message, cert, signed, &self.algorithms),
        };
        verified.map_err(explain)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = match self.pins.find(cert) {
            Some(pinned) => pinned.verify_tls13_signature(message, signed, &self.algorithms),
            None => verify_tls13_signature(message, cert, signed, &self.algorithms),
        };
        verified.map_err(explain)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies nothing, for `insecure_skip_verify`.
///
/// A handshake signature by an unauthenticated key proves nothing, and checking it would refuse version 1 certificates,
/// short RSA keys and P-521.
#[derive(Debug)]
pub(super) struct SkipVerify;

impl ServerCertVerifier for SkipVerify {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = provider().signature_verification_algorithms.supported_schemes();
        schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        schemes
    }
}

/// Accepts any certificate but checks the handshake signature, for nodes that authenticate each other afterwards.
#[derive(Debug)]
pub struct AnyCertificate(pub Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
