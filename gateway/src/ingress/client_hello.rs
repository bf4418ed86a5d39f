//! The server name in a TLS ClientHello, read without consuming it.
//!
//! Only the framing is checked. With passthrough the service decides which versions and extensions it accepts, so the
//! rules of rustls must not apply here.

use std::io;

use futures_util::FutureExt as _;
use piko_net::tls::ACME_TLS_ALPN;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::task::unconstrained;

/// The maximum number of a ClientHello's bytes that are examined, including its record headers. Post-quantum key shares
/// need about 2 KiB.
const MAX_CLIENT_HELLO: usize = 16 << 10;
/// The content type of a handshake record (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;
/// The handshake type (RFC 8446, section 4).
const CLIENT_HELLO: u8 = 1;
/// The types of the two extensions that are read (RFC 6066, section 3; RFC 7301, section 3.1).
const SERVER_NAME: usize = 0;
const ALPN: usize = 16;
/// The length of the longest DNS name (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 253;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientHello {
    /// The server name, in lowercase and without a trailing dot.
    pub(super) server_name: String,
    /// Whether the client is an ACME server that validates a challenge (RFC 8737).
    pub(super) is_acme_challenge: bool,
}

/// Waits for the complete ClientHello, or its first [`MAX_CLIENT_HELLO`] bytes. Returns `None` for anything else, and
/// for one without a server name.
pub(super) async fn peek(stream: &TcpStream) -> Option<ClientHello> {
    let mut message = Message::default();
    loop {
        let ready = stream.ready(Interest::READABLE).await.ok()?;
        // Peeked bytes stay readable. `WouldBlock` clears the readiness, so that the next wait is for more bytes.
        let attempt = stream.try_io(Interest::READABLE, || {
            let mut buffer = [0; MAX_CLIENT_HELLO];
            let peeked = unconstrained(stream.peek(&mut buffer)).now_or_never();
            let length = peeked.ok_or(io::ErrorKind::WouldBlock)??;
            if message.needs_more(&buffer[..length]) && length < MAX_CLIENT_HELLO {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(message.parse())
        });
        match attempt {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && !ready.is_read_closed() => {}
            result => return result.ok().flatten(),
        }
    }
}

/// The first handshake message, which may span records (RFC 8446, section 5.1).
#[derive(Default)]
pub(super) struct Message {
    bytes: Vec<u8>,
    /// How much of the connection has been read, so that a slow client's bytes are not read again.
    consumed: usize,
    left_in_record: usize,
}

impl Message {
    /// Takes everything received so far. Returns false once the message is complete, or cannot be a ClientHello.
    pub(super) fn needs_more(&mut self, received: &[u8]) -> bool {
        while !self.is_complete() {
            let new = received.get(self.consumed..).unwrap_or_default();
            match *new {
                [] => return true,
                _ if self.left_in_record > 0 => {
                    let fragment = &new[..new.len().min(self.left_in_record)];
                    self.bytes.extend_from_slice(fragment);
                    self.consumed += fragment.len();
                    self.left_in_record -= fragment.len();
                }
                [HANDSHAKE, _, _, high, low, ..] => {
                    self.left_in_record = u16::from_be_bytes([high, low]).into();
                    self.consumed += 5;
                }
                [content_type, ..] => return content_type == HANDSHAKE,
            }
        }
        false
    }

    /// Whether the whole message has arrived, or enough of it to show that it is no ClientHello.
    fn is_complete(&self) -> bool {
        let mut message = Fields(&self.bytes);
        message.take(1).is_some_and(|kind| kind != [CLIENT_HELLO] || message.vector(3).is_some())
    }

    /// Reads the extensions that have arrived in full (RFC 8446, section 4.1.2).
    pub(super) fn parse(&self) -> Option<ClientHello> {
        let mut hello = Fields(self.bytes.strip_prefix(&[CLIENT_HELLO])?).partial_vector(3)?;
        // Skip the version and the random, then the session ID, the cipher suites and the compression methods.
        hello.take(34)?;
        for prefix in [1, 2, 1] {
            hello.vector(prefix)?;
        }

        let mut extensions = hello.partial_vector(2)?;
        let mut server_name = None;
        let mut is_acme_challenge = false;
        while let Some(kind) = extensions.number(2)
            && let Some(mut data) = extensions.vector(2)
        {
            match kind {
                // Servers differ on which of two names counts.
                SERVER_NAME if server_name.is_some() => return None,
                SERVER_NAME => server_name = Some(host_name(data)?),
                ALPN => {
                    let mut protocols = data.vector(2)?;
                    let mut protocols = std::iter::from_fn(|| protocols.vector(1));
                    is_acme_challenge = protocols.any(|protocol| protocol.0 == ACME_TLS_ALPN);
                }
                _ => {}
            }
        }
        Some(ClientHello { server_name: server_name?, is_acme_challenge })
    }
}

/// The name in a `server_name` extension. It becomes the `Host` of a request, so it may hold nothing but a DNS name.
fn host_name(mut extension: Fields<'_>) -> Option<String> {
    let mut names = Fields(extension.vector(2)?.0.strip_prefix(&[0])?);
    let name = std::str::from_utf8(names.vector(2)?.0).ok()?;
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_name = name.split('.').all(|label| !label.is_empty() && label.bytes().all(is_allowed));
    if !is_name || name.len() > MAX_NAME {
        return None;
    }
    Some(name.to_ascii_lowercase())
}

/// A cursor over the numbers and length-prefixed vectors of TLS (RFC 8446, section 3).
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.0.split_off(..length)
    }

    fn number(&mut self, length: usize) -> Option<usize> {
        Some(self.take(length)?.iter().fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    /// Reads a vector whose length is given by its first `prefix` bytes.
    fn vector(&mut self, prefix: usize) -> Option<Fields<'a>> {
        let length = self.number(prefix)?;
        self.take(length).map(Fields)
    }

    /// Reads as much of a vector as has arrived.
    fn partial_vector(&mut self, prefix: usize) -> Option<Fields<'a>> {
        let length = self.number(prefix)?;
        self.take(length.min(self.0.len())).map(Fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector(prefix: usize, bytes: &[u8]) -> Vec<u8> {
        [&(bytes.len() as u64).to_be_bytes()[8 - prefix..], bytes].concat()
    }

    fn name(name: &str) -> Vec<u8> {
        let entry = [vec![0], vector(2, name.as_bytes())].concat();
        [vec![0, 0], vector(2, &vector(2, &entry))].concat()
    }

    /// A ClientHello of TLS 1.0, in records of up to `fragment` bytes.
    fn records(extensions: &[u8], fragment: usize) -> Vec<u8> {
        let body = [&[3, 1][..], &[7; 32], &[0, 0, 2, 0, 0x2f, 1, 0], &vector(2, extensions)].concat();
        let message = [vec![CLIENT_HELLO], vector(3, &body)].concat();
        message.chunks(fragment).flat_map(|part| [vec![HANDSHAKE, 3, 1], vector(2, part)].concat()).collect()
    }

    fn read(received: &[u8]) -> Option<ClientHello> {
        let mut message = Message::default();
        message.needs_more(received);
        message.parse()
    }

    #[test]
    fn an_old_hello_is_read_from_any_pieces() {
        for fragment in [1, 7, 1_000] {
            let sent = records(&name("Device.Test."), fragment);
            let mut message = Message::default();
            assert!((0..sent.len()).all(|length| message.needs_more(&sent[..length])));
            assert!(!message.needs_more(&sent));
            assert_eq!(
                message.parse(),
                Some(ClientHello { server_name: "device.test".into(), is_acme_challenge: false })
            );
        }
    }

    #[test]
    fn the_start_of_a_long_hello_is_enough() {
        let ticket = [vec![0, 41], vector(2, &[0; 30_000])].concat();
        let sent = records(&[name("a.test"), ticket].concat(), 16 << 10);
        assert!(read(&sent[..MAX_CLIENT_HELLO]).is_some_and(|hello| hello.server_name == "a.test"));
    }

    #[test]
    fn a_validation_is_recognized() {
        let alpn = [vec![0, 16], vector(2, &vector(2, &vector(1, ACME_TLS_ALPN)))].concat();
        assert!(
            read(&records(&[alpn, name("a.test")].concat(), 99)).is_some_and(|hello| hello.is_acme_challenge)
        );
    }

    #[test]
    fn anything_else_has_no_name() {
        for extensions in
            [vec![], name(""), name("a.test:1"), name("a\r\n.test"), name("..a"), name("a").repeat(2)]
        {
            assert_eq!(read(&records(&extensions, 99)), None, "{extensions:?}");
        }
        assert!(!Message::default().needs_more(b"G"));
        let valid = records(&name("a.test"), 9);
        for (position, byte) in (0..valid.len()).flat_map(|position| [0, 1, 255].map(|byte| (position, byte)))
        {
            let mut corrupt = valid.clone();
            corrupt[position] = byte;
            read(&corrupt);
        }
    }
}
