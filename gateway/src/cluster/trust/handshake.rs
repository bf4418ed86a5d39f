//! Mutual challenge-response handshake, which proves knowledge of the cluster secret without sending it.
//!
//! ```text
//! dialer   → magic (16) nonce (32)
//! acceptor → magic (16) nonce (32)
//! dialer   → HMAC-SHA-256(key, "dial" | dialer's nonce | acceptor's nonce | binding)
//! acceptor → HMAC-SHA-256(key, "accept" | dialer's nonce | acceptor's nonce | binding)
//! ```
//! The binding is the TLS exporter value. A man in the middle has two connections with different bindings, so a relayed
//! proof fails at both ends. Without TLS, the binding is all zeros. Without a secret, the key is a constant and the
//! handshake only rejects other protocols.
//!
//! Each end proves its own secret, so during a rotation two nodes connect only if each accepts that of the other.

use std::io::ErrorKind;
use std::time::Duration;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::rustls;

use super::local_user::Stranger;
use super::secret::ClusterKey;
use crate::runtime::tls::Binding;

const MAGIC: usize = 16;
const NONCE: usize = 32;
const PROOF: usize = 32;
/// The first byte of a TLS alert record (RFC 8446, section 5.1).
const TLS_ALERT: u8 = 21;
/// What an acceptor that has yet to join responds to an invalid proof. To earlier releases, it is one more invalid proof.
pub(super) const JOINING: [u8; PROOF] = [0; PROOF];
/// Timeout for the whole exchange of four small messages.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The use of a connection. A proof for one use is not accepted for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Requests from node to node.
    Peer,
    /// memberlist's streams and tables.
    Gossip,
}

impl Purpose {
    /// Names the protocol and its version.
    fn magic(self) -> &'static [u8; MAGIC] {
        match self {
            Purpose::Peer => b"PIKO-PEER-LINK/2",
            Purpose::Gossip => b"PIKO-GOSSIP-TCP2",
        }
    }

    fn key(self) -> &'static str {
        match self {
            Purpose::Peer => "prove on peer links",
            Purpose::Gossip => "prove on gossip streams",
        }
    }
}

/// The key that proves cluster membership. It deliberately does not implement `Debug`.
#[derive(Clone)]
pub(crate) struct Secret {
    purpose: Purpose,
    mac: Hmac<Sha256>,
    accepted: Option<Box<Secret>>,
}

/// A failure to set up a connection between nodes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// The peer speaks another protocol or version.
    #[error("the peer does not speak this version of the piko node protocol")]
    NotPeer,
    /// Either side rejected the other's proof, so the secrets differ.
    #[error("the other end does not know the cluster secret")]
    WrongSecret,
    /// The same, and the other end claims that it serves nobody yet.
    #[error("the other end does not know the cluster secret, and is starting too")]
    WrongSecretWhileJoining,
    /// The other end responded to plaintext with a TLS alert.
    #[error(
        "the other end expects TLS (check the port, and that both nodes or neither have a cluster secret)"
    )]
    ExpectsTls,
    /// There is no secret, and the other end is not known to be this node's user.
    #[error(transparent)]
    Stranger(#[from] Stranger),
    /// Evicted because too many handshakes are pending.
    #[error("too many pending handshakes")]
    TooManyPending,
    /// The exchange or the preceding TLS handshake timed out.
    #[error("no response within {TIMEOUT:?}")]
    Timeout,
    /// The connection, or its TLS, failed.
    #[error("connection failed: {}{}", .0, advice(.0))]
    Io(#[from] std::io::Error),
}

/// A hint for an untrusted certificate, or for a protocol mismatch, which TLS reports as a corrupt message or a closed
/// connection.
fn advice(error: &std::io::Error) -> &'static str {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    if let Some(rustls::Error::InvalidCertificate(_)) = cause {
        return " (check cluster.peer.tls.client.root_cas and server_name, or use only a cluster secret for links)";
    }
    match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
            " (check the port, and that both nodes or neither have a cluster secret)"
        }
        _ => "",
    }
}

impl Secret {
    /// Without a key, the other end is not authenticated.
    pub(crate) fn new(purpose: Purpose, key: Option<&ClusterKey>) -> Self {
        let accepted =
            key.and_then(ClusterKey::accepted).map(|key| Box::new(Secret::new(purpose, Some(key))));
        let key = key.map_or([0; 32], |key| key.key(purpose.key(), &[]));
        Secret { purpose, mac: Hmac::new_from_slice(&key).expect("HMAC takes keys of any length"), accepted }
    }

    fn proof(
        &self,
        role: &[u8],
        dialer: &[u8; NONCE],
        acceptor: &[u8; NONCE],
        binding: Option<Binding>,
    ) -> Hmac<Sha256> {
        let mut mac = self.mac.clone();
        mac.update(role);
        mac.update(dialer);
        mac.update(acceptor);
        mac.update(&binding.unwrap_or_default());
        mac
    }
}

/// Runs the dialer's side of the handshake.
pub(super) async fn dial<S>(
    io: &mut S,
    secret: &Secret,
    binding: Option<Binding>,
) -> Result<(), HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let exchange = async {
        let ours = hello(io, secret.purpose).await?;
        let theirs = read_hello(io, secret.purpose).await?;
        let proof = secret.proof(b"dial", &ours, &theirs, binding).finalize().into_bytes();
        io.write_all(&proof).await?;
        io.flush().await?;
        check(io, secret, |secret| secret.proof(b"accept", &ours, &theirs, binding)).await
    };
    timeout(TIMEOUT, exchange).await.map_err(|_| HandshakeError::Timeout)?
}

/// Runs the acceptor's side of the handshake.
pub(super) async fn accept<S>(
    io: &mut S,
    secret: &Secret,
    binding: Option<Binding>,
) -> Result<(), HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let exchange = async {
        let theirs = read_hello(io, secret.purpose).await?;
        let ours = hello(io, secret.purpose).await?;
        // Verify first, so that an unauthenticated peer gets no proof to attack offline.
        check(io, secret, |secret| secret.proof(b"dial", &theirs, &ours, binding)).await?;
        let proof = secret.proof(b"accept", &theirs, &ours, binding).finalize().into_bytes();
        io.write_all(&proof).await?;
        Ok(io.flush().await?)
    };
    timeout(TIMEOUT, exchange).await.map_err(|_| HandshakeError::Timeout)?
}

async fn hello<S: AsyncWrite + Unpin>(io: &mut S, purpose: Purpose) -> Result<[u8; NONCE], HandshakeError> {
    let nonce = rand::random::<[u8; NONCE]>();
    io.write_all(&[&purpose.magic()[..], &nonce].concat()).await?;
    io.flush().await?;
    Ok(nonce)
}

async fn read_hello<S: AsyncRead + Unpin>(
    io: &mut S,
    purpose: Purpose,
) -> Result<[u8; NONCE], HandshakeError> {
    let mut magic = [0; MAGIC];
    magic[0] = io.read_u8().await?;
    if magic[0] == TLS_ALERT {
        return Err(HandshakeError::ExpectsTls);
    }
    io.read_exact(&mut magic[1..]).await?;
    if magic != *purpose.magic() {
        return Err(HandshakeError::NotPeer);
    }
    let mut nonce = [0; NONCE];
    io.read_exact(&mut nonce).await?;
    Ok(nonce)
}

async fn check<S: AsyncRead + Unpin>(
    io: &mut S,
    secret: &Secret,
    expected: impl Fn(&Secret) -> Hmac<Sha256>,
) -> Result<(), HandshakeError> {
    let mut proof = [0; PROOF];
    match io.read_exact(&mut proof).await {
        Ok(_) if proof == JOINING => Err(HandshakeError::WrongSecretWhileJoining),
        Ok(_) => {
            // Constant-time comparison.
            let is_valid = |secret: &Secret| expected(secret).verify_slice(&proof).is_ok();
            let is_proved = is_valid(secret) || secret.accepted.as_deref().is_some_and(is_valid);
            is_proved.then_some(()).ok_or(HandshakeError::WrongSecret)
        }
        // The acceptor closes the connection on an invalid proof.
        Err(e) if e.kind() == std::io::ErrorKind::UnexpectedEof => Err(HandshakeError::WrongSecret),
        Err(e) => Err(e.into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    type Ends = (Result<(), HandshakeError>, Result<(), HandshakeError>);

    async fn run_handshake(a: &Secret, b: &Secret, bindings: [Option<Binding>; 2]) -> Ends {
        let (mut near, mut far) = tokio::io::duplex(256);
        let [near_binding, far_binding] = bindings;
        tokio::join!(async move { dial(&mut near, a, near_binding).await }, async move {
            accept(&mut far, b, far_binding).await
        })
    }

    fn secret(text: &str) -> Secret {
        Secret::new(Purpose::Peer, Some(&ClusterKey::derive(text).unwrap()))
    }

    #[tokio::test]
    async fn handshake_requires_equal_secrets() {
        let same = secret("a secret of the tests");
        for binding in [None, Some([7; 32])] {
            let (dialer, acceptor) = run_handshake(&same, &same, [binding; 2]).await;
            assert!(dialer.is_ok() && acceptor.is_ok());
        }
        for other in [secret("b secret of the tests"), Secret::new(Purpose::Peer, None)] {
            let (dialer, acceptor) = run_handshake(&same, &other, [None; 2]).await;
            assert!(matches!(dialer, Err(HandshakeError::WrongSecret)), "{dialer:?}");
            assert!(matches!(acceptor, Err(HandshakeError::WrongSecret)), "{acceptor:?}");
        }
    }

    #[tokio::test]
    async fn proof_is_bound_to_connection_and_purpose() {
        let same = secret("a secret of the tests");
        let (dialer, acceptor) = run_handshake(&same, &same, [Some([1; 32]), Some([2; 32])]).await;
        assert!(matches!(dialer, Err(HandshakeError::WrongSecret)), "{dialer:?}");
        assert!(matches!(acceptor, Err(HandshakeError::WrongSecret)), "{acceptor:?}");
        let key = ClusterKey::derive("a secret of the tests").unwrap();
        let (_, acceptor) = run_handshake(&Secret::new(Purpose::Gossip, Some(&key)), &same, [None; 2]).await;
        assert!(matches!(acceptor, Err(HandshakeError::NotPeer)), "{acceptor:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn other_protocols_are_rejected_and_silence_times_out() {
        let secret = Secret::new(Purpose::Peer, None);
        let mut http_client = &b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"[..];
        let mut io = tokio::io::join(&mut http_client, tokio::io::sink());
        assert!(matches!(accept(&mut io, &secret, None).await, Err(HandshakeError::NotPeer)));
        let (mut silent, _other) = tokio::io::duplex(64);
        assert!(matches!(accept(&mut silent, &secret, None).await, Err(HandshakeError::Timeout)));
    }

    #[test]
    fn an_untrusted_certificate_is_not_blamed_on_the_secret() {
        let untrusted = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        let error = HandshakeError::Io(std::io::Error::new(ErrorKind::InvalidData, untrusted));
        assert!(error.to_string().contains("cluster.peer.tls.client.root_cas"), "{error}");
    }
}
