//! The PROXY protocol, which prefixes a TCP connection with the original client's address
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>). Agents send it to services, and nodes receive it
//! from load balancers.

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::{AcceptedConnection, Reason};

/// The start of every version 2 header.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// Maximum length of a version 1 header, in bytes (section 2.1).
const MAX_V1_LEN: usize = 107;
/// Maximum length of a version 2 header after its first 16 bytes: up to 36 bytes of addresses, plus TLVs. AWS load
/// balancers send fewer than 100 bytes.
const MAX_V2_PAYLOAD: usize = 2 << 10;
/// The version 2 command for a connection of the proxy's own, such as a health check.
const V2_LOCAL: u8 = 0x20;
/// The version 2 command for a connection that is relayed for a client.
const V2_PROXY: u8 = 0x21;
const V2_TCP_OVER_IPV4: u8 = 0x11;
const V2_TCP_OVER_IPV6: u8 = 0x21;
/// Time limit for the header, which normally arrives in the first packet.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// The PROXY protocol version. The service must expect the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    /// Text.
    V1,
    /// Binary.
    V2,
}

impl FromStr for ProxyProtocol {
    type Err = &'static str;

    fn from_str(text: &str) -> std::result::Result<Self, &'static str> {
        match text {
            "v1" => Ok(ProxyProtocol::V1),
            "v2" => Ok(ProxyProtocol::V2),
            _ => Err("expected v1 or v2"),
        }
    }
}

impl ProxyProtocol {
    /// Encodes the header for a connection to a service on `port`. `client` is `None` if there is no client or it is
    /// unknown. The agent does not know which address the client connected to, so the destination IP is unspecified.
    pub fn header(self, client: Option<SocketAddr>, port: u16) -> Vec<u8> {
        let Some(client) = client else {
            return match self {
                ProxyProtocol::V1 => b"PROXY UNKNOWN\r\n".to_vec(),
                ProxyProtocol::V2 => [&SIGNATURE[..], &[V2_LOCAL, 0, 0, 0]].concat(),
            };
        };
        let (name, family, destination) = match client {
            SocketAddr::V4(_) => ("TCP4", V2_TCP_OVER_IPV4, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
            SocketAddr::V6(_) => ("TCP6", V2_TCP_OVER_IPV6, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
        };
        if self == ProxyProtocol::V1 {
            return format!("PROXY {name} {} {destination} {} {port}\r\n", client.ip(), client.port())
                .into_bytes();
        }

        let octets = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let ports = [client.port().to_be_bytes(), port.to_be_bytes()].concat();
        let addresses = [octets(client.ip()), octets(destination), ports].concat();
        // The addresses take 12 or 36 bytes, so the high byte of their length is zero.
        [&SIGNATURE[..], &[V2_PROXY, family, 0, addresses.len() as u8], &addresses].concat()
    }
}

impl AcceptedConnection {
    /// Discards a PROXY protocol header if there is one, since a load balancer may send it to all ports. The peer
    /// address stays, so the sender need not be trusted. Returns `None` if the header is invalid.
    pub async fn skip_proxy_header(self) -> Option<AcceptedConnection> {
        if timeout(HEADER_TIMEOUT, has_header(&self.stream)).await != Ok(true) {
            return Some(self);
        }
        let from = self.from;
        Some(AcceptedConnection { from, proxy: None, ..self.read_proxy_header().await? })
    }

    /// Reads the load balancer's header and replaces the peer address with the client's. Without a valid header,
    /// records the rejection and returns `None`: the traffic would otherwise be attributed to the load balancer.
    pub async fn read_proxy_header(mut self) -> Option<AcceptedConnection> {
        let header = timeout(HEADER_TIMEOUT, read(&mut self.stream)).await;
        match header.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
            Ok(Some(client)) => {
                Some(AcceptedConnection { from: client, proxy: Some(self.from.ip()), ..self })
            }
            Ok(None) => Some(self),
            Err(e) => {
                self.permit.counts().record(Reason::NoProxyHeader, &format_args!("{}: {e}", self.from.ip()));
                None
            }
        }
    }
}

/// Whether the first segment starts a header, which a sender writes at once (section 2).
async fn has_header(stream: &TcpStream) -> bool {
    let mut start = [0; 5];
    stream.peek(&mut start).await.is_ok() && (start == *b"PROXY" || SIGNATURE.starts_with(&start))
}

/// A stream whose next bytes can be read without consuming them.
pub(crate) trait Peek: AsyncRead + Unpin {
    fn peek(&self, buffer: &mut [u8]) -> impl Future<Output = Result<usize>> + Send;
}

impl Peek for TcpStream {
    async fn peek(&self, buffer: &mut [u8]) -> Result<usize> {
        TcpStream::peek(self, buffer).await
    }
}

/// Reads exactly one header of either version. Returns `None` if it names no client, as in a health check.
pub(crate) async fn read(stream: &mut impl Peek) -> Result<Option<SocketAddr>> {
    let mut first = [0; SIGNATURE.len()];
    stream.read_exact(&mut first).await?;
    if first == *SIGNATURE {
        let mut fixed = [0; 4];
        stream.read_exact(&mut fixed).await?;
        let mut payload = vec![0; u16::from_be_bytes([fixed[2], fixed[3]]).into()];
        if payload.len() > MAX_V2_PAYLOAD {
            return Err(invalid());
        }
        stream.read_exact(&mut payload).await?;
        return parse_v2(fixed[0], fixed[1], &payload);
    }

    let mut line = first.to_vec();
    while line.starts_with(b"PROXY ") && !line.ends_with(b"\n") && line.len() < MAX_V1_LEN {
        // Peek first: the bytes after the line belong to the client.
        let mut next = [0; MAX_V1_LEN];
        let seen = stream.peek(&mut next[line.len()..]).await?;
        let seen = &next[line.len()..][..seen];
        let end = seen.iter().position(|byte| *byte == b'\n').map_or(seen.len(), |at| at + 1);
        let start = line.len();
        // Read at least one byte, so that EOF becomes an error.
        line.resize(start + end.max(1), 0);
        stream.read_exact(&mut line[start..]).await?;
    }
    parse_v1(&line)
}

/// Builds a client's address. A dual-stack load balancer reports IPv4 clients as `::ffff:a.b.c.d`, which is converted
/// to the address that a direct connection would have.
fn client_addr(ip: IpAddr, port: u16) -> SocketAddr {
    SocketAddr::new(ip.to_canonical(), port)
}

fn invalid() -> Error {
    Error::new(ErrorKind::InvalidData, "missing or invalid PROXY protocol header")
}

/// Parses a version 1 header. Returns `None` if it names no client.
fn parse_v1(line: &[u8]) -> Result<Option<SocketAddr>> {
    let line = std::str::from_utf8(line).map_err(|_| invalid())?;
    let fields =
        line.strip_prefix("PROXY ").and_then(|rest| rest.strip_suffix("\r\n")).ok_or_else(invalid)?;
    let fields: Vec<_> = fields.split(' ').collect();
    match fields[..] {
        ["UNKNOWN", ..] => Ok(None),
        ["TCP4" | "TCP6", ip, _, port, _] => {
            let ip = ip.parse().map_err(|_| invalid())?;
            let port = port.parse().map_err(|_| invalid())?;
            Ok(Some(client_addr(ip, port)))
        }
        _ => Err(invalid()),
    }
}

/// Parses a version 2 header from its version/command byte, its family/protocol byte and its payload.
fn parse_v2(command: u8, family: u8, payload: &[u8]) -> Result<Option<SocketAddr>> {
    let client = |octets: usize| {
        let ip = payload.get(..octets)?;
        let port = payload.get(2 * octets..2 * octets + 2)?;
        let ip =
            <[u8; 4]>::try_from(ip).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from));
        Some(client_addr(ip.ok()?, u16::from_be_bytes([port[0], port[1]])))
    };
    match (command, family) {
        (V2_LOCAL, _) => Ok(None),
        (V2_PROXY, V2_TCP_OVER_IPV4) => client(4).map(Some).ok_or_else(invalid),
        (V2_PROXY, V2_TCP_OVER_IPV6) => client(16).map(Some).ok_or_else(invalid),
        // UDP and Unix sockets have no usable client address.
        (V2_PROXY, _) => Ok(None),
        _ => Err(invalid()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use piko_test_support::within;
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_header_names_the_client() {
        let header = |version: ProxyProtocol, client: &str| version.header(client.parse().ok(), 22);
        let text = |client| String::from_utf8(header(ProxyProtocol::V1, client)).unwrap();
        assert_eq!(text("192.0.2.1:5000"), "PROXY TCP4 192.0.2.1 0.0.0.0 5000 22\r\n");
        assert_eq!(text("[2001:db8::1]:5000"), "PROXY TCP6 2001:db8::1 :: 5000 22\r\n");
        assert_eq!(text("nobody"), "PROXY UNKNOWN\r\n");

        let binary = |client| header(ProxyProtocol::V2, client).strip_prefix(SIGNATURE).unwrap().to_vec();
        assert_eq!(binary("192.0.2.1:5000"), b"\x21\x11\0\x0c\xc0\0\x02\x01\0\0\0\0\x13\x88\0\x16");
        let six = binary("[2001:db8::1]:5000");
        assert_eq!((&six[..8], six.len()), (&b"\x21\x21\0\x24\x20\x01\x0d\xb8"[..], 4 + 36));
        assert_eq!(binary("nobody"), b"\x20\0\0\0");
    }

    /// Sends the bytes in two writes. Returns the parsed header and the unread remainder.
    async fn read_split(sent: &[u8], split: usize) -> (Result<Option<SocketAddr>>, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.set_nodelay(true).unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let sending = async {
            client.write_all(&sent[..split]).await.unwrap();
            tokio::task::yield_now().await;
            client.write_all(&sent[split..]).await.unwrap();
            drop(client);
        };
        let ((), header) = within("the header", async { tokio::join!(sending, read(&mut stream)) }).await;
        let mut left = Vec::new();
        stream.read_to_end(&mut left).await.unwrap();
        (header, left)
    }

    #[tokio::test]
    async fn headers_round_trip_without_over_reading() {
        for client in [Some("192.0.2.1:5000"), Some("[2001:db8::1]:5000"), None] {
            let client = client.map(|client| client.parse().unwrap());
            for version in [ProxyProtocol::V1, ProxyProtocol::V2] {
                let header = version.header(client, 22);
                let sent = [&header[..], b"GET /\n"].concat();
                for split in 0..header.len() {
                    let (read, left) = read_split(&sent, split).await;
                    assert_eq!(
                        (read.unwrap(), &left[..]),
                        (client, &b"GET /\n"[..]),
                        "{version:?} split at {split}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn invalid_headers_are_rejected() {
        let long = [&b"PROXY TCP4 "[..], &[b'1'; 200]].concat();
        let huge = [&SIGNATURE[..], b"\x21\x11\xff\xff"].concat();
        let short = [&SIGNATURE[..], b"\x21\x11\0\x04\xc0\0\x02\x01"].concat();
        let invalid: [&[u8]; 7] = [
            b"GET / HTTP/1.1\r\n\r\n",
            b"PROXY TCP4 1.2.3.4 1.2.3.4 1\r\n",
            b"PROXY TCP4 1.2.3.4 1.2.3.4 70000 1\r\n",
            b"PROXY TCP4 1.2.3.4",
            &long,
            &huge,
            &short,
        ];
        for sent in invalid {
            let (read, _) = read_split(sent, 3).await;
            assert!(read.is_err(), "{}", sent.escape_ascii());
        }
    }

    #[tokio::test]
    async fn a_mapped_address_is_ipv4() {
        for version in [ProxyProtocol::V1, ProxyProtocol::V2] {
            let (read, _) = read_split(&version.header("[::ffff:192.0.2.1]:5".parse().ok(), 22), 3).await;
            assert_eq!(read.unwrap(), "192.0.2.1:5".parse().ok());
        }
    }
}
