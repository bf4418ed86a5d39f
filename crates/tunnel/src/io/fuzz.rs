//! The fuzz target for the rewriting of WebSocket fragments.

use std::io::{self, Cursor, Read, Write};

use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, WebSocket};

use super::fragments::Fragments;

/// Regardless of read boundaries, tungstenite reads the same data and the same end with and without the rewriting.
/// Only the fragments of an unfinished message arrive in addition.
pub fn websocket_fragments(input: &[u8]) {
    let rewrite = |step: usize| {
        let mut fragments = Fragments::new(());
        let mut bytes = input.to_vec();
        for chunk in bytes.chunks_mut(step) {
            fragments.rewrite(chunk);
        }
        (bytes, fragments.is_between_messages())
    };
    let whole = rewrite(usize::MAX);
    for step in [1, 3] {
        assert_eq!(rewrite(step), whole, "read by {step}");
    }
    let (rewritten, is_between_messages) = whole;
    let (data, end) = receive(&rewritten);
    let (expected, expected_end) = receive(&with_32_bit_lengths(input));
    assert_eq!(end, expected_end);
    assert!(data.starts_with(&expected), "the data has changed");
    if is_between_messages && end == End::Eof {
        assert_eq!(data, expected);
    }
}

/// Lowers the first frame length of 4 GiB or more to `u32::MAX`. Both exceed the limit, but on 32-bit targets
/// tungstenite alone would read only the low half.
fn with_32_bit_lengths(input: &[u8]) -> Vec<u8> {
    let mut frames = Cursor::new(input.to_vec());
    while let Ok(Some((header, length))) = FrameHeader::parse(&mut frames) {
        if length > u32::MAX.into() {
            let end = frames.position() as usize - header.mask.map_or(0, |mask| mask.len());
            frames.get_mut()[end - 8..end].copy_from_slice(&u64::from(u32::MAX).to_be_bytes());
            break;
        }
        frames.set_position(frames.position() + length);
    }
    frames.into_inner()
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    Eof,
    Closed,
    Rejected,
}

/// Returns the data of all binary messages.
fn receive(bytes: &[u8]) -> (Vec<u8>, End) {
    let config = WebSocketConfig::default()
        .accept_unmasked_frames(true)
        .read_buffer_size(1 << 10)
        .max_frame_size(Some(1 << 16));
    let mut socket = WebSocket::from_raw_socket(Peer(bytes), Role::Server, Some(config));
    let mut data = Vec::new();
    loop {
        match socket.read() {
            Ok(Message::Binary(message)) => data.extend_from_slice(&message),
            Ok(Message::Close(_)) => return (data, End::Closed),
            Ok(_) => {}
            Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)) => return (data, End::Eof),
            Err(_) => return (data, End::Rejected),
        }
    }
}

/// A peer that sends these bytes, and ignores replies.
struct Peer<'a>(&'a [u8]);

impl Read for Peer<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Peer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_above_4_gib_is_rejected() {
        let mut frame = *b"\x82\x7f\0\0\0\x01\0\0\0\x01x";
        websocket_fragments(&frame);
        Fragments::new(()).rewrite(&mut frame);
        assert_eq!(receive(&frame), (Vec::new(), End::Rejected));
    }

    #[test]
    fn any_websocket_fragments() {
        piko_test_mutate::run("websocket_fragments", websocket_fragments);
    }
}
