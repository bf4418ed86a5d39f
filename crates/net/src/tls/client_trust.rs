//! The trust in a client after its handshake, which ends when its CA leaves `client_cas`.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

use super::accept::Io;
use super::client_auth::LiveClientVerifier;
use super::server::ServerAcceptor;

/// The certificate chain with which a client has passed a handshake.
#[derive(Debug)]
#[non_exhaustive]
pub struct VerifiedClient {
    verifier: Arc<LiveClientVerifier>,
    chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. A connection outlives its certificate, also if the file changes.
    at: UnixTime,
}

impl ServerAcceptor {
    /// The client of a connection that was just accepted. `None` without `client_cas`.
    pub fn client(&self, io: &Io) -> Option<VerifiedClient> {
        let (verifier, Io::Tls(tls)) = (self.clients.clone()?, io) else { return None };
        Some(VerifiedClient {
            verifier,
            chain: tls.get_ref().1.peer_certificates()?.to_vec(),
            at: UnixTime::now(),
        })
    }
}

impl VerifiedClient {
    /// Whether the current file would have admitted the client.
    pub fn is_trusted(&self) -> bool {
        let is_unchanged = *self.verifier.generation.borrow() == 0;
        let verifies = |(leaf, rest)| self.verifier.verify_client_cert(leaf, rest, self.at).is_ok();
        is_unchanged || self.chain.split_first().is_some_and(verifies)
    }

    /// Waits until it would not.
    pub async fn distrusted(&self) {
        let mut changes = self.verifier.generation.subscribe();
        // `changed` cannot fail: `self` owns the sender.
        while self.is_trusted() && changes.changed().await.is_ok() {}
    }
}
