//! The PROXY protocol: who passes a TCP connection on says who its client is, before the client's first byte
//! (<https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>). Agents tell services, balancers tell nodes.

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::{AcceptedConnection, Reason};

/// Begins each header of version 2.
const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// A line of version 1 is no longer, bytes (section 2.1).
const LONGEST_LINE: usize = 107;
/// What may follow the first 16 bytes of version 2: addresses of 36 bytes, and what else a balancer has to say. Amazon's says
/// less than 100.
const LONGEST_REST: usize = 2 << 10;
/// It is sent with the connection's first packet.
const PATIENCE: Duration = Duration::from_secs(5);

/// Its version, which a service has to be set to as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    /// A line of text.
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
            _ => Err("write v1 or v2"),
        }
    }
}

impl ProxyProtocol {
    /// What a connection to a service at that port begins with. `client`: `None` where nobody else is behind it, or it is not
    /// known who. Which address of a node the client asked is not known here: it is left open.
    pub fn header(self, client: Option<SocketAddr>, port: u16) -> Vec<u8> {
        let Some(client) = client else {
            return match self {
                ProxyProtocol::V1 => b"PROXY UNKNOWN\r\n".to_vec(),
                // LOCAL, no addresses.
                ProxyProtocol::V2 => [&SIGNATURE[..], &[0x20, 0, 0, 0]].concat(),
            };
        };
        let (name, family, asked) = match client {
            SocketAddr::V4(_) => ("TCP4", 0x11, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
            SocketAddr::V6(_) => ("TCP6", 0x21, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
        };
        if self == ProxyProtocol::V1 {
            return format!("PROXY {name} {} {asked} {} {port}\r\n", client.ip(), client.port()).into_bytes();
        }
        let octets = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let ports = [client.port().to_be_bytes(), port.to_be_bytes()].concat();
        let addresses = [octets(client.ip()), octets(asked), ports].concat();
        // 12 or 36 bytes.
        [&SIGNATURE[..], &[0x21, family, 0, addresses.len() as u8], &addresses].concat()
    }
}

impl AcceptedConnection {
    /// Reads the header that its balancer begins with, and has it come from the client that is named there. Returns `None`,
    /// counted, where there is none: what follows would be taken for the balancer's own.
    pub async fn read_proxy_header(mut self) -> Option<AcceptedConnection> {
        let header = timeout(PATIENCE, read(&mut self.stream)).await;
        match header.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
            Ok(client) => Some(AcceptedConnection { from: client.unwrap_or(self.from), ..self }),
            Err(e) => {
                self.permit.counts().record(Reason::NoProxyHeader, &format_args!("{}: {e}", self.from.ip()));
                None
            }
        }
    }
}

/// Reads a header of either version, and no byte more. Returns `None` where the balancer speaks for itself.
async fn read(stream: &mut TcpStream) -> Result<Option<SocketAddr>> {
    let mut first = [0; SIGNATURE.len()];
    stream.read_exact(&mut first).await?;
    if first == *SIGNATURE {
        let mut facts = [0; 4];
        stream.read_exact(&mut facts).await?;
        let mut rest = vec![0; u16::from_be_bytes([facts[2], facts[3]]).into()];
        if rest.len() > LONGEST_REST {
            return Err(wrong());
        }
        stream.read_exact(&mut rest).await?;
        return binary(facts[0], facts[1], &rest);
    }
    let mut line = first.to_vec();
    while line.starts_with(b"PROXY ") && !line.ends_with(b"\n") && line.len() < LONGEST_LINE {
        // Looked at before it is read: what follows the line is the client's.
        let mut next = [0; LONGEST_LINE];
        let seen = stream.peek(&mut next[line.len()..]).await?;
        let seen = &next[line.len()..][..seen];
        let end = seen.iter().position(|byte| *byte == b'\n').map_or(seen.len(), |at| at + 1);
        let start = line.len();
        // The end of the connection is told by reading on.
        line.resize(start + end.max(1), 0);
        stream.read_exact(&mut line[start..]).await?;
    }
    text(&line).ok_or_else(wrong)
}

fn wrong() -> Error {
    Error::new(ErrorKind::InvalidData, "no header of the PROXY protocol")
}

/// A line of version 1.
fn text(line: &[u8]) -> Option<Option<SocketAddr>> {
    let line = std::str::from_utf8(line).ok()?.strip_prefix("PROXY ")?.strip_suffix("\r\n")?;
    let words: Vec<_> = line.split(' ').collect();
    match words[..] {
        ["UNKNOWN", ..] => Some(None),
        ["TCP4" | "TCP6", client, _, port, _] => {
            Some(Some(SocketAddr::new(client.parse().ok()?, port.parse().ok()?)))
        }
        _ => None,
    }
}

/// Version 2 behind its signature: version and command, family and protocol, and the addresses.
fn binary(command: u8, family: u8, rest: &[u8]) -> Result<Option<SocketAddr>> {
    let client = |octets: usize| {
        let (ip, port) = (rest.get(..octets)?, rest.get(2 * octets..2 * octets + 2)?);
        let ip =
            <[u8; 4]>::try_from(ip).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from));
        Some(SocketAddr::new(ip.ok()?, u16::from_be_bytes([port[0], port[1]])))
    };
    match (command, family) {
        (0x20, _) => Ok(None),
        (0x21, 0x11) => client(4).map(Some).ok_or_else(wrong),
        (0x21, 0x21) => client(16).map(Some).ok_or_else(wrong),
        // UDP or a unix socket, which no client of ours comes by.
        (0x21, _) => Ok(None),
        _ => Err(wrong()),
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

    /// Sends it in two pieces. Returns what was read of it, and what is left.
    async fn read_of(sent: &[u8], cut: usize) -> (Result<Option<SocketAddr>>, Vec<u8>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.set_nodelay(true).unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let sending = async {
            client.write_all(&sent[..cut]).await.unwrap();
            tokio::task::yield_now().await;
            client.write_all(&sent[cut..]).await.unwrap();
            drop(client);
        };
        let ((), header) = within("the header", async { tokio::join!(sending, read(&mut stream)) }).await;
        let mut left = Vec::new();
        stream.read_to_end(&mut left).await.unwrap();
        (header, left)
    }

    #[tokio::test]
    async fn what_is_written_is_read_and_not_a_byte_more() {
        for client in [Some("192.0.2.1:5000"), Some("[2001:db8::1]:5000"), None] {
            let client = client.map(|client| client.parse().unwrap());
            for version in [ProxyProtocol::V1, ProxyProtocol::V2] {
                let header = version.header(client, 22);
                let sent = [&header[..], b"GET /\n"].concat();
                for cut in 0..header.len() {
                    let (read, left) = read_of(&sent, cut).await;
                    assert_eq!(
                        (read.unwrap(), &left[..]),
                        (client, &b"GET /\n"[..]),
                        "{version:?} cut at {cut}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_header_is_refused() {
        let long = [&b"PROXY TCP4 "[..], &[b'1'; 200]].concat();
        let huge = [&SIGNATURE[..], b"\x21\x11\xff\xff"].concat();
        let short = [&SIGNATURE[..], b"\x21\x11\0\x04\xc0\0\x02\x01"].concat();
        let wrong: [&[u8]; 7] = [
            b"GET / HTTP/1.1\r\n\r\n",
            b"PROXY TCP4 1.2.3.4 1.2.3.4 1\r\n",
            b"PROXY TCP4 1.2.3.4 1.2.3.4 70000 1\r\n",
            b"PROXY TCP4 1.2.3.4",
            &long,
            &huge,
            &short,
        ];
        for sent in wrong {
            let (read, _) = read_of(sent, 3).await;
            assert!(read.is_err(), "{}", sent.escape_ascii());
        }
    }
}
