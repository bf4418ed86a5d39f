//! The fuzz target for the SOCKS5 handshake.

use std::io::Cursor;
use std::sync::{Arc, LazyLock};

use futures_util::FutureExt as _;
use piko_wire::DestinationAddr;
use tokio::io::AsyncReadExt as _;

use super::session::{Access, Session};
use super::socks::handshake;
use crate::config::ConnectConfig;
use crate::forward::dialer::Dialer;
use crate::socks::{PASSWORD, PASSWORD_VERSION, VERSION};

/// A handshake never dials.
static DIALER: LazyLock<Arc<Dialer>> =
    LazyLock::new(|| Arc::new(Dialer::new(&ConnectConfig::default()).expect("the defaults are valid")));

/// A handshake has one meaning regardless of read boundaries, and consumes nothing after its port. A remote client
/// that chooses the endpoint never gets the forwarder's token. The input starts after the version byte.
pub fn socks_handshake(input: &[u8]) {
    for (endpoint, is_local) in [("fixed".parse().ok(), false), (None, false), (None, true)] {
        let access = Access { dialer: Arc::clone(&DIALER), endpoint, is_local };
        let whole = run(input, 0, &access);
        assert!(run(input, input.len() / 2, &access) == whole, "depends on read boundaries");
        let Outcome { accepted: Some((session, destination)), replies, consumed } = whole else { continue };
        assert!(input[..consumed].ends_with(&destination.port.to_be_bytes()), "consumed the client's data");
        assert!(run(&input[..consumed - 1], 0, &access).accepted.is_none(), "accepted when truncated");
        // The destination and the token become header values.
        let text = destination.to_string();
        let token = session.credentials.token;
        assert!(token.iter().chain([&text]).all(|value| value.bytes().all(|byte| byte.is_ascii_graphic())));
        assert_eq!(text.parse::<DestinationAddr>(), Ok(destination));
        if access.endpoint.is_none() {
            assert_eq!(replies, [VERSION, PASSWORD, PASSWORD_VERSION, 0]);
            assert!(is_local || token.is_some(), "a remote client got the forwarder's token");
        }
    }
}

#[derive(PartialEq, Eq)]
struct Outcome {
    accepted: Option<(Session, DestinationAddr)>,
    replies: Vec<u8>,
    consumed: usize,
}

/// Sends the input in two parts.
fn run(input: &[u8], split: usize, access: &Access) -> Outcome {
    let reader = Cursor::new(input[..split].to_vec()).chain(Cursor::new(input[split..].to_vec()));
    let mut client = tokio::io::join(reader, Vec::<u8>::new());
    let accepted = handshake(&mut client, access).now_or_never().expect("the client is always ready").ok();
    let (reader, replies) = client.into_inner();
    let (first, second) = reader.into_inner();
    Outcome { accepted, replies, consumed: (first.position() + second.position()) as usize }
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_socks_handshake() {
        piko_test_mutate::run("socks_handshake", super::socks_handshake);
    }
}
