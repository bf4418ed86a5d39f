//! The trust in a client after its handshake, which ends when its CA leaves `client_cas`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rustls::ServerConnection;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;

use super::accept::Io;
use super::client_auth::LiveClientVerifier;
use super::server::{ServerAcceptor, ServerTls};

/// The certificate chain with which a client has passed a handshake.
#[derive(Debug)]
#[non_exhaustive]
pub struct VerifiedClient {
    verifier: Arc<LiveClientVerifier>,
    chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. The chain is rechecked as of this time, so that a connection outlives its certificate
    /// even if the file changes.
    at: UnixTime,
    /// The latest generation of the file that is known to admit the chain.
    trusted_in: AtomicU64,
}

impl ServerAcceptor {
    /// Returns the client of a connection that was just accepted, or `None` if the port has no `client_cas`.
    pub fn client(&self, io: &Io) -> Option<VerifiedClient> {
        let Io::Tls(tls) = io else { return None };
        VerifiedClient::new(self.clients.clone()?, tls.get_ref().1)
    }
}

impl ServerTls {
    /// Returns the client of a connection that was just accepted with [`ServerTls::config`], or `None` if the port has
    /// no `client_cas`.
    pub fn client(&self, connection: &ServerConnection) -> Option<VerifiedClient> {
        VerifiedClient::new(self.clients.clone()?, connection)
    }
}

impl VerifiedClient {
    fn new(verifier: Arc<LiveClientVerifier>, connection: &ServerConnection) -> Option<VerifiedClient> {
        Some(VerifiedClient {
            verifier,
            chain: connection.peer_certificates()?.to_vec(),
            at: UnixTime::now(),
            trusted_in: AtomicU64::new(0),
        })
    }

    /// Whether the current file would have admitted the client. The chain is verified only if the file has changed.
    pub fn is_trusted(&self) -> bool {
        let generation = self.verifier.generation();
        if self.trusted_in.load(Relaxed) == generation {
            return true;
        }
        let Some((leaf, intermediates)) = self.chain.split_first() else { return false };
        let is_trusted = self.verifier.verify_client_cert(leaf, intermediates, self.at).is_ok();
        if is_trusted {
            self.trusted_in.store(generation, Relaxed);
        }
        is_trusted
    }
}
