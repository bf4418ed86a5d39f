//! The SOCKS5 handshake (RFC 1928), with optional username and password (RFC 1929).

use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;

use piko_tunnel::io::BoxIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::socks::{CONNECT, DOMAIN, IPV4, IPV6, NO_AUTHENTICATION, PASSWORD, PASSWORD_VERSION, VERSION};

/// Negotiates the authentication method and authenticates. The proxy may choose none although there are credentials.
pub(super) async fn authenticate(io: &mut BoxIo, credentials: Option<&(String, String)>) -> Result<()> {
    match credentials {
        Some(_) => send(io, &[VERSION, 2, NO_AUTHENTICATION, PASSWORD]).await?,
        None => send(io, &[VERSION, 1, NO_AUTHENTICATION]).await?,
    }
    let (user, password) = match (receive(io).await?, credentials) {
        ([VERSION, NO_AUTHENTICATION], _) => return Ok(()),
        ([VERSION, PASSWORD], Some(credentials)) => credentials,
        ([VERSION, _], Some(_)) => {
            return Err(Error::other("the proxy requires an unsupported authentication method"));
        }
        ([VERSION, _], None) => {
            return Err(Error::other("the proxy requires credentials (socks5://USER:PASSWORD@HOST:PORT)"));
        }
        _ => return Err(not_socks()),
    };

    let login = [vec![PASSWORD_VERSION], prefixed("user", user)?, prefixed("password", password)?].concat();
    send(io, &login).await?;
    // Like curl, ignore the version: some proxies reply with 5.
    match receive(io).await? {
        [_, 0] => Ok(()),
        _ => Err(Error::other("the proxy rejected the credentials in its URL")),
    }
}

/// Requests a connection to `host`, a name or an IP address without brackets.
pub(super) async fn connect(mut io: BoxIo, host: &str, port: u16) -> Result<BoxIo> {
    let (kind, address) = match host.parse() {
        Ok(IpAddr::V4(ip)) => (IPV4, ip.octets().to_vec()),
        Ok(IpAddr::V6(ip)) => (IPV6, ip.octets().to_vec()),
        Err(_) => (DOMAIN, prefixed("host name", host)?),
    };
    send(&mut io, &[&[VERSION, CONNECT, 0, kind][..], &address, &port.to_be_bytes()].concat()).await?;
    match receive(&mut io).await? {
        [VERSION, 0] => {}
        [VERSION, reply] => {
            let reason = reason(reply);
            return Err(Error::other(format!("SOCKS5 reply {reply} ({reason}) for {host} port {port}")));
        }
        _ => return Err(not_socks()),
    }
    // The address that the proxy has bound, and its port, are of no use here.
    let length = match receive(&mut io).await? {
        [_, IPV4] => 4,
        [_, IPV6] => 16,
        [_, DOMAIN] => usize::from(receive::<1>(&mut io).await?[0]),
        _ => return Err(not_socks()),
    };
    io.read_exact(&mut vec![0; length + 2]).await.map_err(closed)?;
    Ok(io)
}

fn reason(reply: u8) -> &'static str {
    match reply {
        1 => "general failure",
        2 => "not allowed by the proxy's rules",
        3 => "network unreachable",
        4 => "host unreachable",
        5 => "connection refused",
        6 => "TTL expired",
        7 => "command not supported",
        8 => "address type not supported",
        _ => "unassigned",
    }
}

/// Prefixes `text` with its length in one byte.
fn prefixed(what: &str, text: &str) -> Result<Vec<u8>> {
    let length = u8::try_from(text.len())
        .map_err(|_| Error::new(ErrorKind::InvalidInput, format!("SOCKS5 limits the {what} to 255 bytes")))?;
    Ok([&[length], text.as_bytes()].concat())
}

async fn send(io: &mut BoxIo, message: &[u8]) -> Result<()> {
    io.write_all(message).await?;
    io.flush().await
}

async fn receive<const N: usize>(io: &mut BoxIo) -> Result<[u8; N]> {
    let mut bytes = [0; N];
    io.read_exact(&mut bytes).await.map_err(closed)?;
    Ok(bytes)
}

fn closed(error: Error) -> Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => {
            Error::other("the proxy closed the connection during the SOCKS5 handshake")
        }
        _ => error,
    }
}

fn not_socks() -> Error {
    Error::new(ErrorKind::InvalidData, "the reply is not SOCKS5 (check the proxy's scheme and port)")
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;
    use crate::dial::proxy::tests::scripted;

    async fn handshake(host: &str, replies: &[u8]) -> (std::result::Result<String, String>, Vec<u8>) {
        scripted(replies, async |mut io| {
            authenticate(&mut io, Some(&("me".into(), "pw".into()))).await?;
            connect(io, host, 0x1f41).await
        })
        .await
    }

    #[tokio::test]
    async fn every_method_and_bound_address_is_accepted() {
        let v6 = [&[IPV6][..], &[0; 16]].concat();
        for (method, login) in [(&b"\x05\0"[..], &b""[..]), (b"\x05\x02\x01\0", b"\x01\x02me\x02pw")] {
            for bound in [&b"\x01\0\0\0\0"[..], b"\x03\x05proxy", b"\x03\0", &v6] {
                let (tunnel, sent) =
                    handshake("a.b", &[method, b"\x05\0\0", bound, b"\0\0payload"].concat()).await;
                assert_eq!(tunnel.as_deref(), Ok("payload"), "{method:?} {bound:?}");
                assert_eq!(sent, [b"\x05\x02\0\x02", login, b"\x05\x01\0\x03\x03a.b\x1f\x41"].concat());
            }
        }
    }

    #[tokio::test]
    async fn ip_addresses_are_not_sent_as_names() {
        assert!(handshake("10.0.0.1", b"\x05\0").await.1.ends_with(b"\0\x01\x0a\0\0\x01\x1f\x41"));
        let v6 = [&[0, IPV6][..], &[0; 15], b"\x01\x1f\x41"].concat();
        assert!(handshake("::1", b"\x05\0").await.1.ends_with(&v6));
    }

    #[tokio::test]
    async fn errors_name_the_reply() {
        for (replies, expected) in [
            (&b"\x05\0\x05\x02"[..], "SOCKS5 reply 2 (not allowed by the proxy's rules) for a.b port 8001"),
            (b"\x05\x02\x01\x01", "rejected the credentials"),
            (b"\x05\xff", "unsupported authentication method"),
            (b"HTTP/1.1 400", "not SOCKS5"),
            (b"\x05\0\x05\0\0\x01\0", "closed the connection"),
        ] {
            let error = handshake("a.b", replies).await.0.unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
