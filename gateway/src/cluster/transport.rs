//! Adapter from the gossip port to memberlist's transport trait.
//!
//! memberlist's built-in transport would decode unauthenticated input. Its encryption and label are not used either,
//! because [`super::port`] already authenticates all traffic.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use memberlist::agnostic::RuntimeLite;
use memberlist::proto::Payload;
use memberlist::tokio::{TokioRuntime, TokioSocketAddrResolver};
use memberlist::transport::{
    AddressResolver, PacketSubscriber, StreamSubscriber, TransportError, packet_stream, promised_stream,
};
use smol_str::SmolStr;

use super::packet::Kind;
use super::port::{Instant, Port, Queues};
use super::stream::Stream;

/// Maximum packets queued for memberlist, which tolerates loss.
const MAX_PACKETS: usize = 1024;

/// Creates the queues between the port and memberlist.
pub(super) fn queues() -> Queues {
    Queues { packets: packet_stream::<Transport>(MAX_PACKETS), connections: promised_stream::<Transport>() }
}

/// The gossip port and this node's memberlist ID.
pub(super) struct Transport {
    port: Arc<Port>,
    id: SmolStr,
    resolver: TokioSocketAddrResolver,
}

/// A transport error.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Custom(Cow<'static, str>),
}

impl TransportError for Error {
    fn is_remote_failure(&self) -> bool {
        matches!(self, Error::Io(_))
    }

    fn custom(message: Cow<'static, str>) -> Self {
        Error::Custom(message)
    }
}

impl memberlist::transport::Transport for Transport {
    type Error = Error;
    type Id = SmolStr;
    type Address = SocketAddr;
    type ResolvedAddress = SocketAddr;
    type Resolver = TokioSocketAddrResolver;
    type Connection = Stream;
    type Runtime = TokioRuntime;
    type Options = Arc<Port>;

    async fn new(port: Arc<Port>) -> Result<Self, Error> {
        let Ok(resolver) = <TokioSocketAddrResolver as AddressResolver>::new(()).await;
        let id = SmolStr::new(port.advertised.to_string());
        Ok(Transport { port, id, resolver })
    }

    async fn resolve(&self, addr: &SocketAddr) -> Result<SocketAddr, Error> {
        let Ok(resolved) = self.resolver.resolve(addr).await;
        Ok(resolved)
    }

    fn local_id(&self) -> &SmolStr {
        &self.id
    }

    fn local_address(&self) -> &SocketAddr {
        &self.port.advertised
    }

    fn advertise_address(&self) -> &SocketAddr {
        &self.port.advertised
    }

    fn max_packet_size(&self) -> usize {
        self.port.max_packet
    }

    fn header_overhead(&self) -> usize {
        0
    }

    fn blocked_address(&self, _: &SocketAddr) -> Result<(), Error> {
        Ok(())
    }

    async fn send_to(&self, addr: &SocketAddr, packet: Payload) -> Result<(usize, Instant), Error> {
        let start = Instant::now();
        Ok((self.port.send(*addr, Kind::Membership, packet.as_slice()).await?, start))
    }

    async fn open(&self, addr: &SocketAddr, deadline: Instant) -> Result<Stream, Error> {
        let dialed = TokioRuntime::timeout_at(deadline, self.port.dial(*addr)).await;
        Ok(dialed.map_err(io::Error::from)??)
    }

    fn packet(&self) -> PacketSubscriber<SocketAddr, Instant> {
        self.port.packets()
    }

    fn stream(&self) -> StreamSubscriber<SocketAddr, Stream> {
        self.port.connections()
    }

    fn packet_reliable(&self) -> bool {
        false
    }

    // Not true without a secret, but memberlist has no key in that case either.
    fn packet_secure(&self) -> bool {
        true
    }

    fn stream_secure(&self) -> bool {
        true
    }

    async fn shutdown(&self) -> Result<(), Error> {
        self.port.close().await;
        Ok(())
    }
}
