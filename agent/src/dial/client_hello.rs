//! The fallback to a small ClientHello, for firewalls that read only the first packet of a TLS handshake.
//!
//! A post-quantum key share makes the ClientHello larger than one packet. The small one has no key share, but still offers
//! every group. The server then names the group that it prefers (RFC 8446, section 4.2.8), so the fallback costs a round
//! trip and never weakens the key exchange, even if an attacker provokes it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::{KeyShareSelection, KeyShareSelector, Resumption};
use rustls::crypto::SupportedKxGroup;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::error::dial::DialError;

/// How long a handshake may take before one with a small ClientHello starts beside it. A firewall may drop the packets
/// instead of resetting the connection.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the small ClientHello is used after it has helped. The failure may have had another cause, and a laptop may
/// leave that network.
const MEMORY: Duration = Duration::from_secs(3600);

/// The client's side of one TLS handshake.
#[derive(Clone)]
pub(crate) struct Tls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    /// A signal that is raised, by canceling it, when a ClientHello is about to be sent.
    started: CancellationToken,
}

impl Tls {
    pub(crate) fn new(config: Arc<ClientConfig>, name: ServerName<'static>) -> Tls {
        Tls { config, name, started: CancellationToken::new() }
    }

    /// Performs the handshake.
    pub(crate) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        self,
        io: S,
    ) -> std::io::Result<TlsStream<S>> {
        self.started.cancel();
        TlsConnector::from(self.config).connect(self.name, io).await
    }

    fn with_small_hello(&self) -> Tls {
        let mut config = ClientConfig::clone(&self.config);
        config.kx_selector = &NoKeyShares;
        // A session ticket can contain the client's certificates, which would fill the packet too.
        config.resumption = Resumption::disabled();
        Tls::new(Arc::new(config), self.name.clone())
    }
}

#[derive(Debug)]
struct NoKeyShares;

impl KeyShareSelector for NoKeyShares {
    fn select_key_shares(&self, _: Option<usize>, _: &[&'static dyn SupportedKxGroup]) -> KeyShareSelection {
        KeyShareSelection::new()
    }
}

/// The time when only the small ClientHello last got through, which all connections of an agent share.
#[derive(Clone, Default)]
pub(crate) struct HelloFallback(Arc<Mutex<Option<Instant>>>);

impl HelloFallback {
    /// Runs `connect`, and runs it again with a small ClientHello if its TLS handshake is aborted or stalls.
    pub(crate) async fn connect<T, F>(&self, tls: Tls, connect: impl Fn(Tls) -> F) -> Result<T, DialError>
    where
        F: Future<Output = Result<T, DialError>>,
    {
        if self.0.lock().is_some_and(|needed| needed.elapsed() < MEMORY) {
            return connect(tls.with_small_hello()).await;
        }

        let fallback = || Box::pin(connect(tls.with_small_hello()));
        let mut usual = pin!(connect(tls.clone()));
        let stalled = async {
            tls.started.cancelled().await;
            sleep(STALL_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            result = &mut usual => return match result {
                Err(error) if tls.started.is_cancelled() && may_be_blocked(&error) => {
                    self.remember(fallback().await)
                }
                result => result,
            },
            () = stalled => {}
        }

        // The usual handshake has stalled, so the two race.
        let mut small = fallback();
        tokio::select! {
            biased;
            result = &mut usual => match result {
                Err(error) if may_be_blocked(&error) => self.remember(small.await),
                result => result,
            },
            result = &mut small => match result {
                Err(error) if may_be_blocked(&error) => usual.await,
                result => self.remember(result),
            },
        }
    }

    /// Records a success of the small ClientHello, and passes the result on.
    fn remember<T>(&self, result: Result<T, DialError>) -> Result<T, DialError> {
        let connection = result?;
        let previous = self.0.lock().replace(Instant::now());
        if previous.is_none() {
            info!(
                "a TLS handshake succeeded only with a small ClientHello; a firewall may block those with post-quantum keys"
            );
        }
        Ok(connection)
    }
}

/// Whether a firewall, or a server that cannot read a large ClientHello, could be the cause.
fn may_be_blocked(error: &DialError) -> bool {
    let (DialError::Connect(_, cause) | DialError::Certificate(_, cause)) = error else { return false };
    match cause.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(alert)) => matches!(
            alert,
            AlertDescription::DecodeError
                | AlertDescription::RecordOverflow
                | AlertDescription::HandshakeFailure
        ),
        Some(_) => false,
        None => true,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_net::tls::{ClientTls, ClientTlsConfig};
    use rustls::pki_types::PrivatePkcs8KeyDer;
    use rustls::{NamedGroup, ServerConfig};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional, duplex};
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// What a firewall does with a connection whose first packet lacks a part of the ClientHello.
    #[derive(Clone, Copy)]
    enum Firewall {
        Passes,
        Resets,
        Drops,
    }

    fn client() -> Tls {
        let tls =
            ClientTls::load(&ClientTlsConfig { insecure_skip_verify: true, ..Default::default() }).unwrap();
        Tls::new(tls.config, "node.test".try_into().unwrap())
    }

    fn server() -> TlsAcceptor {
        let issued = rcgen::generate_simple_self_signed(["node.test".to_owned()]).unwrap();
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let builder = ServerConfig::builder_with_provider(piko_net::tls::provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        Arc::new(builder.with_single_cert(vec![issued.cert.der().clone()], key.into()).unwrap()).into()
    }

    /// Returns the group of the key exchange. Adds the size of the ClientHello to `sizes`.
    async fn handshake(
        tls: Tls,
        firewall: Firewall,
        max: usize,
        sizes: &Mutex<Vec<usize>>,
    ) -> Result<NamedGroup, DialError> {
        let (client, mut inside) = duplex(1 << 16);
        let (mut outside, node) = duplex(1 << 16);
        tokio::spawn(server().accept(node));
        let relay = async move {
            let mut hello = Vec::with_capacity(1 << 16);
            inside.read_buf(&mut hello).await.unwrap();
            sizes.lock().push(hello.len());
            match firewall {
                Firewall::Resets if hello.len() > max => drop(inside),
                Firewall::Drops if hello.len() > max => std::future::pending().await,
                _ => {
                    outside.write_all(&hello).await.unwrap();
                    let _ = copy_bidirectional(&mut inside, &mut outside).await;
                }
            }
            std::future::pending().await
        };
        let stream = tokio::select! {
            stream = tls.connect(client) => stream.map_err(|e| DialError::tls("node".into(), e))?,
            never = relay => never,
        };
        Ok(stream.get_ref().1.negotiated_key_exchange_group().unwrap().name())
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_hello_is_replaced_by_a_small_one_with_the_same_key_exchange() {
        let sizes = Mutex::default();
        let direct = HelloFallback::default();
        let best = direct.connect(client(), |tls| handshake(tls, Firewall::Passes, 0, &sizes)).await.unwrap();
        let [usual] = sizes.lock().drain(..).collect::<Vec<_>>()[..] else { panic!("one attempt is enough") };
        let offered =
            piko_net::tls::provider().kx_groups.iter().any(|group| group.name().post_quantum_secure());
        assert_eq!(best.post_quantum_secure(), offered);
        for firewall in [Firewall::Resets, Firewall::Drops] {
            let fallback = HelloFallback::default();
            for _ in 0..2 {
                let group =
                    fallback.connect(client(), |tls| handshake(tls, firewall, usual - 1, &sizes)).await;
                assert_eq!(group.unwrap(), best);
            }
            let sent = Vec::from_iter(sizes.lock().drain(..));
            assert!(matches!(sent[..], [first, ..=600, ..=600] if first == usual), "{sent:?}");
        }
    }
}
