//! Raw HTTP/2 frames (RFC 9113, section 4.1), for tests that need a misbehaving peer.

#![allow(missing_docs, reason = "frame types and flags are named as in RFC 9113, section 6")]

use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Client connection preface (RFC 9113, section 3.4).
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;
pub const END_STREAM: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const PADDED: u8 = 8;
/// The PRIORITY flag of a HEADERS frame.
pub const PRIORITIZED: u8 = 32;

/// Encodes a frame.
///
/// # Panics
/// If the payload is 16 MiB or larger.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).ok().filter(|length| length >> 24 == 0);
    let mut bytes = length.expect("a payload below 16 MiB").to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// A received frame.
pub struct Frame {
    pub kind: u8,
    pub payload: Vec<u8>,
}

impl Frame {
    /// Reads a big-endian `u32` at this payload offset. The error code is at 0 in RST_STREAM and at 4 in GOAWAY.
    ///
    /// # Panics
    /// If the payload is too short.
    pub fn word(&self, at: usize) -> u32 {
        u32::from_be_bytes(self.payload[at..at + 4].try_into().expect("four bytes"))
    }
}

/// Reads the next frame, using two reads. Returns `None` if the connection is closed.
pub async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Option<Frame> {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.ok()?;
    let [l0, l1, l2, kind, ..] = head;
    let mut payload = vec![0; u32::from_be_bytes([0, l0, l1, l2]) as usize];
    stream.read_exact(&mut payload).await.ok()?;
    Some(Frame { kind, payload })
}

/// Encodes the header block of a request for `my-endpoint`, with extra headers.
pub fn request(method: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let authority = (":authority", "my-endpoint.example");
    let own = [(":method", method), (":scheme", "http"), (":path", "/"), authority];
    block(&[&own, more].concat())
}

/// Encodes a header block as literals without indexing (RFC 7541, section 6.2.2).
///
/// # Panics
/// If a name or value is 128 bytes or longer.
pub fn block(headers: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in headers {
        bytes.push(0);
        for text in [name, value] {
            let length = u8::try_from(text.len()).ok().filter(|length| *length < 128);
            bytes.push(length.expect("a string below 128 bytes"));
            bytes.extend(text.as_bytes());
        }
    }
    bytes
}
