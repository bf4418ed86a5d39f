//! Session resumption on a port that requests client certificates.
//!
//! A resumed handshake verifies no certificate, and yields new tickets. So each ticket records the version of the CA file
//! and the expiry of the client's chain. Once either is out of date, the client gets a full handshake, in which it can
//! present a renewed certificate. rustls itself resumes a session only under its original host name.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ProducesTickets};
use rustls::time_provider::TimeProvider;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};

use super::crypto::ticketer;
use super::x509::Fields;

/// Where certificates are optional, a session ends this many seconds after its full handshake. By then its client may
/// have obtained the certificate that an endpoint wants, which it can present only in a full handshake.
const MAX_OPTIONAL_AGE: u64 = 300;

/// Builds a configuration for each handshake that requests a certificate.
#[derive(Debug)]
pub(super) struct ClientSessions {
    verifier: Arc<dyn ClientCertVerifier>,
    /// The ticket keys. Handshakes that request no certificate use other keys, since resuming one of their sessions
    /// would leave a client without its certificate.
    keys: Arc<dyn ProducesTickets>,
}

/// The verifier and the ticketer of one handshake.
#[derive(Debug)]
struct Handshake {
    port: Arc<ClientSessions>,
    clock: Arc<dyn TimeProvider>,
    /// The version of the CA file, or of the endpoints' rules, when the handshake began.
    generation: u64,
    /// The Unix time at which a new session ends at the latest.
    deadline: u64,
    /// The Unix time at which this session ends.
    not_after: AtomicU64,
}

impl ClientSessions {
    pub(super) fn new(verifier: Arc<dyn ClientCertVerifier>) -> Result<Arc<ClientSessions>, Error> {
        Ok(Arc::new(ClientSessions { verifier, keys: ticketer()? }))
    }

    /// Builds the configuration of one handshake, with the provider, the certificates and the protocols of `base`.
    pub(super) fn config(
        self: &Arc<Self>,
        base: &ServerConfig,
        generation: u64,
    ) -> Result<ServerConfig, Error> {
        let clock = base.time_provider.clone();
        let deadline = match self.verifier.client_auth_mandatory() {
            true => u64::MAX,
            false => clock.current_time().map_or(0, |now| now.as_secs() + MAX_OPTIONAL_AGE),
        };
        let handshake = Arc::new(Handshake {
            port: self.clone(),
            clock,
            generation,
            deadline,
            not_after: deadline.into(),
        });

        let builder = ServerConfig::builder_with_provider(base.crypto_provider().clone());
        let builder =
            builder.with_safe_default_protocol_versions()?.with_client_cert_verifier(handshake.clone());
        let mut config = builder.with_cert_resolver(base.cert_resolver.clone());
        config.alpn_protocols.clone_from(&base.alpn_protocols);
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.ticketer = handshake;
        Ok(config)
    }
}

impl ProducesTickets for Handshake {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.port.keys.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        let not_after = self.not_after.load(Relaxed);
        self.port.keys.encrypt(&[&self.generation.to_be_bytes(), &not_after.to_be_bytes(), session].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let plain = self.port.keys.decrypt(ticket)?;
        let (not_after, session) = plain.strip_prefix(&self.generation.to_be_bytes())?.split_first_chunk()?;
        let not_after = u64::from_be_bytes(*not_after);
        if self.clock.current_time()?.as_secs() >= not_after {
            return None;
        }
        // A client may offer several tickets, so the earliest end applies.
        self.not_after.fetch_min(not_after, Relaxed);
        Some(session.to_vec())
    }
}

impl ClientCertVerifier for Handshake {
    fn verify_client_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let expiries =
            chain.iter().chain([cert]).map(|cert| u64::try_from(Fields::parse(cert)?.not_after).ok());
        // `None` sorts first, so a certificate whose expiry cannot be read makes the session end at once.
        let earliest_expiry = expiries.min().flatten().unwrap_or_default();
        self.not_after.store(earliest_expiry.min(self.deadline), Relaxed);
        self.port.verifier.verify_client_cert(cert, chain, now)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.port.verifier.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.port.verifier.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.port.verifier.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.port.verifier.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.port.verifier.supported_verify_schemes()
    }
}
