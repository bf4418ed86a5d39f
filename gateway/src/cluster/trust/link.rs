//! Authentication of connections between nodes: TLS, then the [`handshake`] bound to it.
//!
//! Used by the peer port and the gossip port's TCP side. An unauthenticated connection holds a socket and a few
//! kilobytes for at most five seconds. Their number is limited, and the oldest is evicted to admit a new one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use piko_net::LogThrottle;
use piko_net::tls::Batched;
use piko_tunnel::io::BoxIo;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::ephemeral::Ephemeral;
use super::handshake::{self, HandshakeError, Purpose, Secret};
use super::local_user::{LocalUser, Stranger};
use super::secret::ClusterKey;
use crate::runtime::tls::{self, Binding, Connector, LinkTls};

/// Maximum pending handshakes. A cluster that starts all at once needs one per other node.
const MAX_WAITING: usize = 128;
/// Timeout for TLS plus the handshake: a few round trips to a peer that may be busy.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum interval between log lines about rejected peers.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Authenticates one port's inbound and outbound connections. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LinkAuth {
    acceptor: Option<TlsAcceptor>,
    connector: Option<Connector>,
    secret: Secret,
    /// Set if only this user's processes may be at the other end.
    local_user: Option<Arc<LocalUser>>,
    is_joining: Arc<AtomicBool>,
    waiting: Waiting,
    log_throttle: Arc<LogThrottle>,
}

impl LinkAuth {
    /// Uses the certificates in `tls` if configured. Otherwise uses ephemeral TLS if there is a cluster key to
    /// authenticate the peer, and plaintext if there is none.
    ///
    /// # Errors
    /// If TLS cannot be set up.
    pub(crate) fn new(purpose: Purpose, key: Option<&ClusterKey>, tls: LinkTls) -> std::io::Result<LinkAuth> {
        let own = key.map(|_| Ephemeral::generate()).transpose().map_err(std::io::Error::other)?;
        let (client, server) = own.map(|own| (Connector::ephemeral(own.client), own.server)).unzip();
        let acceptor = tls.server.or(server).map(TlsAcceptor::from);
        let connector = tls.client.or(client);
        let secret = Secret::new(purpose, key);
        Ok(LinkAuth {
            acceptor,
            connector,
            secret,
            local_user: None,
            is_joining: Arc::default(),
            waiting: Waiting::default(),
            log_throttle: Arc::new(LogThrottle::new(LOG_INTERVAL)),
        })
    }

    /// Refuses the processes of all users but `local_user`, if there is one.
    pub(crate) fn only_for(self, local_user: Option<Arc<LocalUser>>) -> LinkAuth {
        LinkAuth { local_user, ..self }
    }

    /// Sets whether a peer with another secret learns that this node serves nobody yet.
    pub(crate) fn set_joining(&self, is_joining: bool) {
        self.is_joining.store(is_joining, Relaxed);
    }

    /// Authenticates an outbound connection. `addr` is the address that was dialed.
    pub(crate) async fn dial(&self, addr: &str, stream: TcpStream) -> Result<BoxIo, HandshakeError> {
        let Some(user) = &self.local_user else { return self.dial_handshake(addr, stream).await };
        let own = stream.local_addr()?;
        let other = stream.peer_addr()?;
        // The other end has an owner only once it is accepted, so the handshake comes first. It reveals nothing.
        match self.dial_handshake(addr, stream).await {
            Ok(io) => {
                user.check_connection(own, other)?;
                Ok(io)
            }
            // A node of another user closes the connection without giving a reason.
            Err(error) => match user.check_listener(other) {
                Err(stranger @ Stranger::OtherUser { .. }) => Err(stranger.into()),
                _ => Err(error),
            },
        }
    }

    async fn dial_handshake(&self, addr: &str, stream: TcpStream) -> Result<BoxIo, HandshakeError> {
        stream.set_nodelay(true)?;
        let exchange = async {
            let (mut io, binding) = match &self.connector {
                Some(tls) => tls.connect_bound(addr, stream).await?,
                None => (Box::new(stream) as BoxIo, None),
            };
            handshake::dial(&mut io, &self.secret, binding).await?;
            Ok(io)
        };
        timeout(TIMEOUT, exchange).await.map_err(|_| HandshakeError::Timeout)?
    }

    /// Authenticates an inbound connection.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Result<BoxIo, HandshakeError> {
        if let Some(user) = &self.local_user {
            user.check_connection(stream.local_addr()?, stream.peer_addr()?)?;
        }
        let slot = self.waiting.enter();
        let exchange = async {
            let (mut io, binding) = self.accept_tls(stream).await?;
            let result = handshake::accept(&mut io, &self.secret, binding).await;
            if matches!(result, Err(HandshakeError::WrongSecret)) && self.is_joining.load(Relaxed) {
                io.write_all(&handshake::JOINING).await?;
                io.flush().await?;
            }
            result.map(|()| io)
        };
        tokio::select! {
            done = timeout(TIMEOUT, exchange) => done.map_err(|_| HandshakeError::Timeout)?,
            () = slot.evicted.cancelled() => Err(HandshakeError::TooManyPending),
        }
    }

    async fn accept_tls(&self, stream: TcpStream) -> std::io::Result<(BoxIo, Option<Binding>)> {
        stream.set_nodelay(true)?;
        let Some(acceptor) = &self.acceptor else { return Ok((Box::new(stream), None)) };
        let stream = acceptor.accept(stream).await?;
        let binding = tls::binding(stream.get_ref().1)?;
        Ok((Box::new(Batched::new(stream)), Some(binding)))
    }

    /// Rate-limits logging of rejected peers, so that they cannot flood the log.
    pub(crate) fn should_log(&self) -> bool {
        self.log_throttle.should_log()
    }
}

/// Pending handshakes, oldest first.
#[derive(Clone, Default)]
struct Waiting(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    last: u64,
    waiting: VecDeque<(u64, CancellationToken)>,
}

/// An entry in the queue, removed on drop.
struct Slot {
    number: u64,
    evicted: CancellationToken,
    waiting: Waiting,
}

impl Waiting {
    fn enter(&self) -> Slot {
        let mut queue = self.0.lock();
        if queue.waiting.len() >= MAX_WAITING
            && let Some((_, oldest)) = queue.waiting.pop_front()
        {
            oldest.cancel();
        }
        queue.last += 1;
        let number = queue.last;
        let evicted = CancellationToken::new();
        queue.waiting.push_back((number, evicted.clone()));
        Slot { number, evicted, waiting: self.clone() }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.waiting.0.lock().waiting.retain(|(number, _)| *number != self.number);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_net::tls::ServerTlsConfig;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;
    use crate::config::Config;
    use crate::runtime::tls::NodeTls;

    fn link_auth(secret: Option<&str>) -> LinkAuth {
        let key = secret.map(|secret| ClusterKey::derive(secret).unwrap());
        LinkAuth::new(Purpose::Peer, key.as_ref(), LinkTls::default()).unwrap()
    }

    /// Accepts one connection. Returns the listen address and the task that yields the result.
    async fn listen(link_auth: LinkAuth) -> (String, tokio::task::JoinHandle<Result<BoxIo, HandshakeError>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        (addr, tokio::spawn(async move { link_auth.accept(listener.accept().await.unwrap().0).await }))
    }

    #[tokio::test]
    async fn traffic_is_encrypted_with_a_secret() {
        let (addr, far) = listen(link_auth(Some("a secret of the tests"))).await;
        // A tap that relays and records all traffic.
        let tap = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay_addr = tap.local_addr().unwrap().to_string();
        let captured = tokio::spawn(async move {
            let (near, _) = tap.accept().await.unwrap();
            let far = TcpStream::connect(addr).await.unwrap();
            let (mut near_in, mut near_out) = near.into_split();
            let (mut far_in, mut far_out) = far.into_split();
            let back = tokio::spawn(async move { tokio::io::copy(&mut far_in, &mut near_out).await });
            let mut captured = Vec::<u8>::new();
            let mut some = [0; 4096];
            while let Ok(n @ 1..) = near_in.read(&mut some).await {
                captured.extend(&some[..n]);
                far_out.write_all(&some[..n]).await.unwrap();
            }
            drop(far_out);
            let _ = back.await;
            captured
        });
        let near = link_auth(Some("a secret of the tests"));
        let mut io = near.dial(&relay_addr, TcpStream::connect(&relay_addr).await.unwrap()).await.unwrap();
        io.write_all(b"what nobody should read").await.unwrap();
        io.flush().await.unwrap();
        let mut there = far.await.unwrap().unwrap();
        let mut read = [0; 23];
        there.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"what nobody should read");
        drop((io, there));
        let captured = captured.await.unwrap();
        assert!(
            captured.len() > 23 && !captured.windows(7).any(|some| some == b"nobody "),
            "traffic is not encrypted"
        );
    }

    /// The attacker terminates TLS on both sides and relays the proofs.
    #[tokio::test]
    async fn both_ends_detect_a_man_in_the_middle() {
        let (addr, far) = listen(link_auth(Some("a secret of the tests"))).await;
        let middle = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay_addr = middle.local_addr().unwrap().to_string();
        let between = tokio::spawn(async move {
            let Ephemeral { client, server } = Ephemeral::generate().unwrap();
            let (near, _) = middle.accept().await.unwrap();
            let mut near = TlsAcceptor::from(server).accept(near).await.unwrap();
            let far = TcpStream::connect(&addr).await.unwrap();
            let (mut far, _) = Connector::ephemeral(client).connect_bound(&addr, far).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut near, &mut far).await;
        });
        let near = link_auth(Some("a secret of the tests"));
        let dialed = near.dial(&relay_addr, TcpStream::connect(&relay_addr).await.unwrap()).await;
        assert!(matches!(dialed, Err(HandshakeError::WrongSecret)), "{:?}", dialed.err());
        let accepted = far.await.unwrap();
        assert!(matches!(accepted, Err(HandshakeError::WrongSecret)), "{:?}", accepted.err());
        between.await.unwrap();
    }

    /// The peer port also uses `proxy.tls`, whose certificate covers public names and not node addresses.
    #[tokio::test]
    async fn proxy_certificate_does_not_block_peer_links() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|file| Some(dir.path().join(file)));
        let pair = rcgen::generate_simple_self_signed(["gw.example.com".to_owned()]).unwrap();
        std::fs::write(dir.path().join("cert"), pair.cert.pem()).unwrap();
        std::fs::write(dir.path().join("key"), pair.signing_key.serialize_pem()).unwrap();
        let mut config = Config::default();
        config.cluster.secret = Some("a secret of the tests".to_owned().into());
        // Nodes have no client certificate from this CA.
        config.proxy.tls = ServerTlsConfig { client_cas: cert.clone(), cert: cert.clone(), key };
        let cluster_key = ClusterKey::derive("a secret of the tests").unwrap();
        let link_auth = |config: &Config| {
            let tls = NodeTls::load(config).unwrap().between_nodes().unwrap();
            LinkAuth::new(Purpose::Peer, Some(&cluster_key), tls).unwrap()
        };
        let by_secret = link_auth(&config);
        // Verifies certificates, as earlier versions always do.
        config.proxy.tls.client_cas = None;
        config.cluster.peer.tls.client.root_cas = cert;
        config.cluster.peer.tls.client.server_name = "gw.example.com".to_owned();
        let by_certificate = link_auth(&config);
        for (near, far) in
            [(&by_secret, &by_secret), (&by_secret, &by_certificate), (&by_certificate, &by_secret)]
        {
            let (addr, far) = listen(far.clone()).await;
            near.dial(&addr, TcpStream::connect(&addr).await.unwrap()).await.unwrap();
            far.await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn peer_without_the_secret_is_rejected() {
        for other in [Some("b secret of the tests"), None] {
            let (addr, far) = listen(link_auth(Some("a secret of the tests"))).await;
            let dialed = link_auth(other).dial(&addr, TcpStream::connect(&addr).await.unwrap()).await;
            let errors = [dialed.err(), far.await.unwrap().err()].map(Option::unwrap);
            assert!(errors.iter().all(|e| e.to_string().contains("secret")), "{other:?}: {errors:?}");
        }
    }

    #[tokio::test]
    async fn oldest_pending_handshake_is_evicted() {
        let waiting = Waiting::default();
        let first = waiting.enter();
        let mut others: Vec<_> = (1..MAX_WAITING).map(|_| waiting.enter()).collect();
        assert!(!first.evicted.is_cancelled());
        others.pop();
        others.push(waiting.enter());
        assert!(!first.evicted.is_cancelled(), "a slot was free");
        let _one_too_many = waiting.enter();
        assert!(first.evicted.is_cancelled() && !others[0].evicted.is_cancelled());
    }
}
