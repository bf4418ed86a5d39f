//! The fuzz target for the TLS ClientHello.

use piko_net::tls::ACME_TLS_ALPN;
use tokio_rustls::rustls::server::Acceptor;

use super::client_hello::{ClientHello, Message};

/// The server name does not depend on read boundaries, is safe as a `Host`, and is the one that rustls finds.
pub fn client_hello(input: &[u8]) {
    let read = |step: usize| {
        let mut message = Message::default();
        let mut lengths = (0..input.len()).step_by(step).chain([input.len()]);
        let needs_more = lengths.all(|length| message.needs_more(&input[..length]));
        (needs_more, message.parse())
    };
    let whole = read(usize::MAX);
    for step in [1, 13] {
        assert_eq!(read(step), whole, "read by {step}");
    }
    if let (_, Some(ClientHello { server_name, .. })) = &whole {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        assert!(server_name.len() <= 253 && server_name.bytes().all(is_allowed), "{server_name:?}");
        assert!(!server_name.split('.').any(str::is_empty), "{server_name:?}");
    }
    if let Some(expected) = read_with_rustls(input) {
        assert_eq!(whole, (false, Some(expected)));
    }
}

fn read_with_rustls(mut input: &[u8]) -> Option<ClientHello> {
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut input).ok()?;
    let accepted = acceptor.accept().ok()??;
    let hello = accepted.client_hello();
    let server_name = hello.server_name()?.trim_end_matches('.').to_ascii_lowercase();
    let is_acme_challenge = hello.alpn().into_iter().flatten().any(|protocol| protocol == ACME_TLS_ALPN);
    Some(ClientHello { server_name, is_acme_challenge })
}

#[cfg(test)]
mod tests {
    #[test]
    fn rustls_reads_a_seed() {
        assert!(
            super::read_with_rustls(include_bytes!("../../../tests/fuzz/corpus/client_hello/acme")).is_some()
        );
    }

    #[test]
    fn any_client_hello() {
        piko_test_mutate::run("client_hello", super::client_hello);
    }
}
