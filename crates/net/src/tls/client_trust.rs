//! The trust in a client after its handshake, which ends when its CA leaves `client_cas`.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::StoresServerSessions;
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

/// A session cache that forgets its sessions when the file changes, since a resumed handshake verifies no certificate.
#[derive(Debug)]
pub(super) struct SessionCache {
    pub(super) verifier: Arc<LiveClientVerifier>,
    pub(super) sessions: Arc<dyn StoresServerSessions>,
}

impl SessionCache {
    fn key(&self, id: &[u8]) -> Vec<u8> {
        [&self.verifier.generation.borrow().to_be_bytes(), id].concat()
    }
}

impl StoresServerSessions for SessionCache {
    fn put(&self, id: Vec<u8>, value: Vec<u8>) -> bool {
        self.sessions.put(self.key(&id), value)
    }

    fn get(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.sessions.get(&self.key(id))
    }

    fn take(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.sessions.take(&self.key(id))
    }

    fn can_cache(&self) -> bool {
        self.sessions.can_cache()
    }
}
