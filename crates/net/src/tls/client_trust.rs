//! The trust in a client after its handshake, which ends when its CA leaves `client_cas`.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

use super::client_auth::LiveClientVerifier;

/// The certificate chain with which a client has passed a handshake.
#[derive(Debug)]
#[non_exhaustive]
pub struct VerifiedClient {
    pub(super) verifier: Arc<LiveClientVerifier>,
    pub(super) chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. A connection outlives its certificate, also if the file changes.
    pub(super) at: UnixTime,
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
