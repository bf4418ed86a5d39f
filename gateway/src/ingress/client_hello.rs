//! Reads the server name from a TLS ClientHello without consuming it.

use std::io;

use futures_util::FutureExt as _;
use piko_net::tls::ACME_TLS_ALPN;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::task::unconstrained;
use tokio_rustls::rustls::server::Acceptor;

/// The longest ClientHello that is examined, with its record headers. Post-quantum key shares need about 2 KiB.
const MAX_CLIENT_HELLO: usize = 16 << 10;
/// The content type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;

pub(super) struct ClientHello {
    pub(super) server_name: String,
    /// The client is an ACME server that validates a challenge (RFC 8737).
    pub(super) is_acme_challenge: bool,
}

/// Waits for the complete ClientHello. Returns `None` for anything else, and for one without a server name.
pub(super) async fn peek(stream: &TcpStream) -> Option<ClientHello> {
    let (mut parser, mut parsed) = (Acceptor::default(), 0);
    loop {
        let ready = stream.ready(Interest::READABLE).await.ok()?;
        // Peeked bytes stay readable. `WouldBlock` clears the readiness, so that the next wait is for more bytes.
        let attempt = stream.try_io(Interest::READABLE, || {
            let mut buffer = [0; MAX_CLIENT_HELLO];
            let peeked = unconstrained(stream.peek(&mut buffer)).now_or_never();
            let length = peeked.ok_or(io::ErrorKind::WouldBlock)??;
            if buffer[0] != HANDSHAKE {
                return Ok(None);
            }
            let mut new = buffer.get(parsed..length).unwrap_or_default();
            parsed = length;
            while !new.is_empty() {
                parser.read_tls(&mut new)?;
                match parser.accept() {
                    Ok(Some(accepted)) => return Ok(describe(&accepted.client_hello())),
                    Ok(None) => {}
                    Err(_) => return Ok(None),
                }
            }
            if length == MAX_CLIENT_HELLO { Ok(None) } else { Err(io::ErrorKind::WouldBlock.into()) }
        });
        match attempt {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && !ready.is_read_closed() => {}
            result => return result.ok().flatten(),
        }
    }
}

fn describe(hello: &tokio_rustls::rustls::server::ClientHello<'_>) -> Option<ClientHello> {
    Some(ClientHello {
        server_name: hello.server_name()?.to_owned(),
        is_acme_challenge: hello.alpn().is_some_and(|mut protocols| protocols.any(|p| p == ACME_TLS_ALPN)),
    })
}
