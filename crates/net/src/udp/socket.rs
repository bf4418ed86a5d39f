//! A UDP socket that replies from the address that a datagram was sent to.
//!
//! On a wildcard socket the kernel would choose the source by route, and a client of a secondary or floating address
//! would discard the reply. Only Linux is supported; elsewhere the kernel chooses.

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;

/// Socket buffer size that absorbs a burst of datagrams. The kernel caps it at `net.core.rmem_max`.
const BUFFER: usize = 4 << 20;

/// The two ends of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FlowAddrs {
    /// The address that the datagrams come from.
    pub client: SocketAddr,
    /// The address that the datagrams were sent to, if the system reports it.
    pub(super) local: Option<IpAddr>,
}

/// Binds a socket for [`receive`]. Must be called within a Tokio runtime.
pub fn bind(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    // The default sizes also work, but drop more of a burst.
    let _ = socket.set_recv_buffer_size(BUFFER);
    let _ = socket.set_send_buffer_size(BUFFER);
    // A datagram that arrived before this option would lack its destination, and so would start a flow of its own.
    request_destinations(&socket, addr)?;
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

#[cfg(target_os = "linux")]
use linux::request_destinations;
#[cfg(target_os = "linux")]
pub use linux::{receive, try_send};

#[cfg(target_os = "linux")]
mod linux {
    use std::io::{self, IoSlice, IoSliceMut};
    use std::net::{IpAddr, Ipv4Addr, SocketAddr};
    use std::os::fd::AsRawFd as _;

    use nix::errno::Errno;
    use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
    use nix::sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
    };
    use socket2::Socket;
    use tokio::io::Interest;
    use tokio::net::UdpSocket;

    use crate::udp::socket::FlowAddrs;

    /// Asks for the destination address of each datagram.
    pub(super) fn request_destinations(socket: &Socket, addr: SocketAddr) -> io::Result<()> {
        Ok(match addr {
            SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true),
            SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true),
        }?)
    }

    /// Receives a datagram, and returns its length and its flow. It is cancel safe.
    pub async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, FlowAddrs)> {
        let receive = || {
            let mut buffers = [IoSliceMut::new(buffer)];
            let mut control = [0; 64];
            let message: nix::sys::socket::RecvMsg<'_, '_, SockaddrStorage> =
                recvmsg(socket.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::empty())?;
            let from = message.address.ok_or(io::ErrorKind::InvalidData)?;
            let v4 = from.as_sockaddr_in().map(|addr| SocketAddr::V4((*addr).into()));
            let client = v4.or_else(|| from.as_sockaddr_in6().map(|addr| SocketAddr::V6((*addr).into())));
            let local = message.cmsgs()?.find_map(|control| match control {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(IpAddr::V4(Ipv4Addr::from(info.ipi_spec_dst.s_addr.to_ne_bytes())))
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
                _ => None,
            });
            Ok((message.bytes, FlowAddrs { client: client.ok_or(io::ErrorKind::InvalidData)?, local }))
        };
        socket.async_io(Interest::READABLE, receive).await
    }

    /// Sends a datagram to a flow's client without waiting.
    pub fn try_send(socket: &UdpSocket, datagram: &[u8], flow: FlowAddrs) -> io::Result<usize> {
        let send = |control: &[ControlMessage<'_>]| {
            let to = SockaddrStorage::from(flow.client);
            sendmsg(socket.as_raw_fd(), &[IoSlice::new(datagram)], control, MsgFlags::empty(), Some(&to))
        };
        let sent = match flow.local {
            Some(IpAddr::V4(local)) => send(&[ControlMessage::Ipv4PacketInfo(&in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr { s_addr: u32::from_ne_bytes(local.octets()) },
                ipi_addr: in_addr { s_addr: 0 },
            })]),
            Some(IpAddr::V6(local)) => send(&[ControlMessage::Ipv6PacketInfo(&in6_pktinfo {
                ipi6_addr: in6_addr { s6_addr: local.octets() },
                ipi6_ifindex: 0,
            })]),
            None => send(&[]),
        };
        Ok(match sent {
            // A broadcast or multicast address cannot be a source.
            Err(Errno::EINVAL | Errno::ENETUNREACH) => send(&[]),
            sent => sent,
        }?)
    }
}

#[cfg(not(target_os = "linux"))]
fn request_destinations(_: &Socket, _: SocketAddr) -> io::Result<()> {
    Ok(())
}

/// Receives a datagram, and returns its length and its flow. It is cancel safe.
#[cfg(not(target_os = "linux"))]
pub async fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, FlowAddrs)> {
    let (length, client) = socket.recv_from(buffer).await?;
    Ok((length, FlowAddrs { client, local: None }))
}

/// Sends a datagram to a flow's client without waiting.
#[cfg(not(target_os = "linux"))]
pub fn try_send(socket: &UdpSocket, datagram: &[u8], flow: FlowAddrs) -> io::Result<usize> {
    socket2::SockRef::from(socket).send_to(datagram, &flow.client.into())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn replies_come_from_the_address_that_the_client_used() {
        for wildcard in ["0.0.0.0:0", "[::]:0"] {
            // IPv6 may be disabled.
            if UdpSocket::bind(wildcard).await.is_err() {
                continue;
            }
            let server = bind(wildcard.parse().unwrap()).unwrap();
            let secondary = SocketAddr::from(([127, 0, 0, 2], server.local_addr().unwrap().port()));
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let mut buffer = [0; 8];
            client.send_to(b"ping", secondary).await.unwrap();
            let (_, flow) = receive(&server, &mut buffer).await.unwrap();
            try_send(&server, b"pong", flow).unwrap();
            assert_eq!(client.recv_from(&mut buffer).await.unwrap(), (4, secondary), "{wildcard}");
        }
    }

    #[tokio::test]
    async fn a_datagram_that_arrives_while_the_port_opens_has_its_destination() {
        // No other test uses this address, so the port stays free between the rounds.
        let addr = bind("127.0.0.77:0".parse().unwrap()).unwrap().local_addr().unwrap();
        let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let stop = CancellationToken::new();
        let _stop_on_drop = stop.clone().drop_guard();
        std::thread::spawn(move || {
            while !stop.is_cancelled() {
                client.send_to(b"ping", addr).unwrap();
            }
        });

        for _ in 0..200 {
            let server = bind(addr).unwrap();
            let (_, flow) = receive(&server, &mut [0; 8]).await.unwrap();
            assert_eq!(flow.local, Some(addr.ip()));
        }
    }
}
