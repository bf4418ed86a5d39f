//! The owner of a socket on this machine, from Linux's sock_diag(7).
//!
//! Each query is one lookup in a hash table, whereas `/proc/net/tcp` lists every connection of a busy node.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr};

use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_LISTEN: u8 = 10;

/// The size of `nlmsghdr` and `inet_diag_req_v2` together.
const REQUEST_LEN: u32 = 72;
/// Offsets in a response, which is `nlmsghdr` followed by `nlmsgerr` or `inet_diag_msg`.
const TYPE_AT: usize = 4;
const ERROR_AT: usize = 16;
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// A user ID, as this process's user namespace shows it.
pub(super) type Uid = u32;

/// A socket to look up. `addr` is its own address, and `peer` that of the other end.
#[derive(Debug, Clone, Copy)]
pub(super) enum Query {
    /// One end of a TCP connection.
    Connection { addr: SocketAddr, peer: SocketAddr },
    /// A listening TCP socket.
    Listener { addr: SocketAddr },
    /// The UDP socket that receives what `peer` sends to `addr`.
    Udp { addr: SocketAddr, peer: SocketAddr },
}

/// A connection to the kernel. It stays open, so that lookups work while the process has no free descriptor.
pub(super) struct SocketOwners(Mutex<Socket>);

impl SocketOwners {
    pub(super) fn open() -> io::Result<SocketOwners> {
        if !cfg!(target_os = "linux") {
            return Err(ErrorKind::Unsupported.into());
        }
        let protocol = Protocol::from(NETLINK_SOCK_DIAG);
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
        // The kernel queues its response before the request's `send` returns.
        socket.set_nonblocking(true)?;
        Ok(SocketOwners(Mutex::new(socket)))
    }

    /// The socket's owner. Returns `None` if no process holds such a socket, or if the kernel lacks the module for its
    /// protocol.
    pub(super) fn find(&self, query: Query) -> io::Result<Option<Uid>> {
        // The attributes that follow the fixed part are not needed, and are discarded.
        let mut response = [0; 128];
        let mut socket = self.0.lock();
        socket.send(&request(query))?;
        let len = socket.read(&mut response)?;
        owner(&response[..len], query)
    }
}

fn request(query: Query) -> Vec<u8> {
    let (protocol, source, destination) = match query {
        Query::Connection { addr, peer } => (IPPROTO_TCP, addr, peer),
        // No connection has port 0 at its other end, so the lookup falls back to the listener.
        Query::Listener { addr } => (IPPROTO_TCP, addr, SocketAddr::new(addr.ip(), 0)),
        // For UDP, the kernel takes the addresses of an incoming packet.
        Query::Udp { addr, peer } => (IPPROTO_UDP, peer, addr),
    };
    let family = if source.ip().to_canonical().is_ipv4() { AF_INET } else { AF_INET6 };
    let mut request = Vec::new();
    request.extend(REQUEST_LEN.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and the port ID are unused.
    request.extend([0; 8]);
    request.extend([family, protocol, 0, 0]);
    // The socket may be in any state.
    request.extend([0xff; 4]);
    request.extend(source.port().to_be_bytes());
    request.extend(destination.port().to_be_bytes());
    request.extend(padded(source.ip()));
    request.extend(padded(destination.ip()));
    // It is bound to no interface, and its cookie is unknown.
    request.extend([0; 4]);
    request.extend([0xff; 8]);
    request
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&ip.octets());
            bytes
        }
        IpAddr::V6(ip) => ip.octets(),
    }
}

fn owner(response: &[u8], query: Query) -> io::Result<Option<Uid>> {
    if u16::from_ne_bytes(field(response, TYPE_AT)?) == NLMSG_ERROR {
        let code = i32::from_ne_bytes(field(response, ERROR_AT)?);
        let error = io::Error::from_raw_os_error(code.saturating_neg());
        return if error.kind() == ErrorKind::NotFound { Ok(None) } else { Err(error) };
    }
    // In place of a connection that is gone, the kernel returns a listener on its port.
    let is_listener = field(response, STATE_AT)? == [TCP_LISTEN];
    if is_listener != matches!(query, Query::Listener { .. }) {
        return Ok(None);
    }
    // A connection that its process has closed has no inode, and may be reported as root's.
    if u32::from_ne_bytes(field(response, INODE_AT)?) == 0 {
        return Ok(None);
    }
    Ok(Some(Uid::from_ne_bytes(field(response, UID_AT)?)))
}

fn field<const N: usize>(response: &[u8], at: usize) -> io::Result<[u8; N]> {
    let bytes = response.get(at..).and_then(<[u8]>::first_chunk);
    bytes.copied().ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "truncated sock_diag response"))
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn finds_open_sockets_only(bind: &str) {
        let owners = SocketOwners::open().unwrap();
        let user = tempfile::tempfile().unwrap().metadata().unwrap().uid();
        let listener = TcpListener::bind(bind).unwrap();
        let server = listener.local_addr().unwrap();
        assert_eq!(owners.find(Query::Listener { addr: server }).unwrap(), Some(user));

        let client = TcpStream::connect(server).unwrap();
        let (_accepted, addr) = listener.accept().unwrap();
        let connection = Query::Connection { addr, peer: server };
        assert_eq!(owners.find(connection).unwrap(), Some(user));
        drop(client);
        assert_eq!(owners.find(connection).unwrap(), None, "a closed connection has no owner");
        let unconnected = Query::Connection { addr: server, peer: SocketAddr::new(server.ip(), 1) };
        assert_eq!(owners.find(unconnected).unwrap(), None, "a listener is no connection");

        let udp = UdpSocket::bind(bind).unwrap();
        let addr = udp.local_addr().unwrap();
        let peer = SocketAddr::new(addr.ip(), 1);
        assert_eq!(owners.find(Query::Udp { addr, peer }).unwrap(), Some(user));
        assert_eq!(owners.find(Query::Udp { addr: peer, peer: addr }).unwrap(), None);
    }

    #[test]
    fn finds_open_sockets_over_ipv4() {
        finds_open_sockets_only("127.0.0.1:0");
    }

    #[test]
    fn finds_open_sockets_over_ipv6() {
        if TcpListener::bind("[::1]:0").is_err() {
            return piko_test_support::skip("this machine has no IPv6 loopback address");
        }
        finds_open_sockets_only("[::1]:0");
    }
}
