//! The gossip port, which authenticates and dispatches incoming traffic. Its TCP side is [`super::tcp`].
//!
//! It carries memberlist's traffic ([`super::transport`]) and, separately, table messages, which therefore keep their
//! sender's address. It sends only to members or in response on the same connection, so it cannot be used for
//! reflection attacks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use memberlist::agnostic::RuntimeLite;
use memberlist::tokio::TokioRuntime;
use memberlist::transport::{
    Packet as MlPacket, PacketProducer, PacketSubscriber, StreamProducer, StreamSubscriber,
};
use parking_lot::{Mutex, RwLock};
use piko_cluster::{Message, encoding};
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::packet::{self, Kind, Packet, Sealer, Senders};
use super::stream::Stream;
use super::table::Table;
use crate::cluster::trust::{ClusterKey, LinkAuth, LocalUser, Purpose, Stranger};
use crate::metrics::GossipMetrics;
use crate::runtime::tls::LinkTls;

/// Maximum authenticated connections. Allows several exchanges and pulls per node.
const MAX_STREAMS: usize = 256;
/// Backoff after a failed accept or receive, which usually means that resources are exhausted.
pub(super) const ERROR_BACKOFF: Duration = Duration::from_millis(50);

/// The instant of memberlist's runtime.
pub(super) type Instant = <TokioRuntime as RuntimeLite>::Instant;

/// Both ends of the queues from the port to memberlist.
pub(super) struct Queues {
    pub(super) packets: (PacketProducer<SocketAddr, Instant>, PacketSubscriber<SocketAddr, Instant>),
    pub(super) connections: (StreamProducer<SocketAddr, Stream>, StreamSubscriber<SocketAddr, Stream>),
}

/// The gossip port's sockets and shared state.
pub(super) struct Port {
    /// The advertised address, which is also this node's memberlist ID.
    pub(super) advertised: SocketAddr,
    pub(super) max_packet: usize,
    bound: SocketAddr,
    udp: UdpSocket,
    sealer: RwLock<Sealer>,
    senders: Mutex<Senders>,
    pub(super) link_auth: LinkAuth,
    pub(super) authenticated: bool,
    /// Set if only this user's nodes may join.
    pub(super) local_user: Option<Arc<LocalUser>>,
    /// Whether the probe of [`Port::is_address_taken`] has arrived here.
    pub(super) is_probed: AtomicBool,
    /// The last running node that was dialed and has another secret.
    pub(super) rejected_by: Mutex<Option<SocketAddr>>,
    pub(super) table: Arc<Table>,
    metrics: GossipMetrics,
    pub(super) streams: Arc<Semaphore>,
    pub(super) queues: Queues,
    pub(super) stop: CancellationToken,
    pub(super) tasks: TaskTracker,
}

/// Options of the gossip port.
pub(super) struct PortOptions<'o> {
    pub(super) bind: SocketAddr,
    pub(super) advertise: Option<SocketAddr>,
    pub(super) key: Option<&'o ClusterKey>,
    pub(super) insecure: bool,
    pub(super) max_packet: u16,
    pub(super) metrics: GossipMetrics,
    pub(super) queues: Queues,
}

impl Port {
    /// Binds the port and serves it on the current runtime.
    pub(super) async fn open(o: PortOptions<'_>, table: Arc<Table>) -> io::Result<Arc<Port>> {
        let (tcp, udp) = bind(o.bind).await?;
        let bound = tcp.local_addr()?;
        let advertised = o.advertise.map_or(bound, |addr| match addr.port() {
            0 => SocketAddr::new(addr.ip(), bound.port()),
            _ => addr,
        });
        let (sealer, senders) = packet::halves(advertised, table.identity().epoch, o.key);
        let local_user =
            if o.key.is_some() || o.insecure { None } else { Some(Arc::new(LocalUser::of(bound)?)) };
        let port = Arc::new(Port {
            advertised,
            max_packet: packet::max_body(o.max_packet),
            bound,
            udp,
            sealer: RwLock::new(sealer),
            senders: Mutex::new(senders),
            link_auth: LinkAuth::new(Purpose::Gossip, o.key, LinkTls::default())?
                .only_for(local_user.clone()),
            authenticated: o.key.is_some(),
            local_user,
            is_probed: AtomicBool::new(false),
            rejected_by: Mutex::default(),
            table,
            metrics: o.metrics,
            streams: Arc::new(Semaphore::new(MAX_STREAMS)),
            queues: o.queues,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        });
        let here = Handle::current();
        port.tasks.spawn_on(port.clone().receive(), &here);
        port.tasks.spawn_on(port.clone().accept(tcp), &here);
        Ok(port)
    }

    /// Stops all of the port's tasks.
    pub(super) async fn close(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Incoming packets for memberlist.
    pub(super) fn packets(&self) -> PacketSubscriber<SocketAddr, Instant> {
        self.queues.packets.1.clone()
    }

    /// Incoming connections for memberlist.
    pub(super) fn connections(&self) -> StreamSubscriber<SocketAddr, Stream> {
        self.queues.connections.1.clone()
    }

    /// Sends one UDP packet, which may be lost.
    pub(super) async fn send(&self, to: SocketAddr, kind: Kind, body: &[u8]) -> io::Result<usize> {
        // Another user may have taken the port of a member that has stopped.
        if let Some(user) = &self.local_user
            && let Err(stranger @ Stranger::OtherUser { .. }) = user.check_packet(self.bound, to)
        {
            return Err(io::Error::other(stranger));
        }
        let packet = self.sealer.read().seal(kind, body);
        self.udp.send_to(&packet, to).await
    }

    /// Replaces the sealer, so that packets carry the current epoch.
    pub(super) fn renew_sealer(&self) {
        let sealer = self.senders.lock().sealer(self.advertised, self.table.identity().epoch);
        *self.sealer.write() = sealer;
    }

    async fn receive(self: Arc<Self>) {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let received = tokio::select! {
                received = self.udp.recv_from(&mut buffer) => received,
                () = self.stop.cancelled() => return,
            };
            match received {
                Ok((n, source)) => self.packet(&mut buffer[..n], canonical(source)),
                Err(e) => {
                    debug!(error = %e, "failed to receive a gossip packet");
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }

    fn packet(&self, packet: &mut [u8], source: SocketAddr) {
        let mut senders = self.senders.lock();
        match senders.open(packet, source) {
            Ok(packet) if !self.admits(&packet, source) => self.dropped("stranger"),
            Ok(packet) if packet.kind == Kind::Table => self.receive_message(packet.from, packet.body),
            Ok(packet) => {
                let packet = MlPacket::new(source, Instant::now(), Bytes::copy_from_slice(packet.body));
                if self.queues.packets.0.try_send(packet).is_err() {
                    self.dropped("crowded");
                }
            }
            Err(refused) => self.dropped(refused.as_str()),
        }
    }

    /// Whether the packet's sender may be a member, as far as its user goes. Logs a refusal.
    fn admits(&self, packet: &Packet<'_>, source: SocketAddr) -> bool {
        let Some(user) = &self.local_user else { return true };
        match user.check_packet(self.bound, source) {
            Ok(()) => true,
            // A node may have exited before its goodbye is read. A forged one only reports a stopped node as gone.
            Err(Stranger::NoSocket) => {
                packet.kind == Kind::Table
                    && matches!(encoding::decode(packet.body), Some(Message::Bye { .. }))
            }
            Err(error) => {
                if self.link_auth.should_log() {
                    warn!(peer.addr = %source, %error, "refused a gossip packet");
                }
                false
            }
        }
    }

    /// Decodes and applies a table message.
    pub(super) fn receive_message(&self, from: SocketAddr, bytes: &[u8]) {
        let Some(message) = encoding::decode(bytes) else { return self.dropped("malformed") };
        self.metrics.inbound.count(message.in_packet(), bytes.len(), message.entries());
        if let Err(ignored) = self.table.handle_message(from, message) {
            self.dropped(ignored.as_str());
        }
    }

    pub(super) fn dropped(&self, reason: &str) {
        self.metrics.dropped.with_label_values(&[reason]).inc();
    }

    pub(super) fn encode(&self, message: &Message) -> Vec<u8> {
        let bytes = encoding::encode(message);
        self.metrics.outbound.count(message.in_packet(), bytes.len(), message.entries());
        bytes
    }

    /// Sends a table message in one packet.
    pub(super) async fn send_message(&self, to: SocketAddr, message: &Message) {
        if let Err(error) = self.send(to, Kind::Table, &self.encode(message)).await {
            debug!(peer.addr = %to, %error, "failed to send a gossip packet");
        }
    }
}

/// Converts the IPv4-mapped addresses of a dual-stack socket to IPv4.
pub(super) fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// Binds TCP and UDP on the same port. Port 0 picks one that is free for both.
async fn bind(addr: SocketAddr) -> io::Result<(TcpListener, UdpSocket)> {
    const ATTEMPTS: usize = 10;
    let mut last = None;
    for _ in 0..ATTEMPTS {
        let tcp = TcpListener::bind(addr).await?;
        match UdpSocket::bind(tcp.local_addr()?).await {
            Ok(udp) => {
                // Updates arrive in bursts. A smaller buffer than requested is acceptable.
                let _ = socket2::SockRef::from(&udp).set_recv_buffer_size(2 << 20);
                return Ok((tcp, udp));
            }
            Err(e) if addr.port() == 0 => last = Some(e),
            Err(e) => return Err(e),
        }
    }
    Err(last.unwrap_or_else(|| io::ErrorKind::AddrInUse.into()))
}
