//! Frames: a 12-byte big-endian header, followed by a payload if it is a data frame.

use crate::error::Error;
use crate::limits::WINDOW;

pub(crate) const HEADER_LEN: usize = 12;
const VERSION: u8 = 0;

/// Opens a stream, or requests a ping reply.
pub(crate) const SYN: u16 = 1;
/// Accepts a stream, or replies to a ping.
pub(crate) const ACK: u16 = 2;
/// Ends the sender's direction.
pub(crate) const FIN: u16 = 4;
/// Aborts both directions.
pub(crate) const RST: u16 = 8;

/// The code of a GoAway frame for a clean close.
pub(crate) const NORMAL: u32 = 0;
/// The code of a GoAway frame for a failure of its sender.
pub(crate) const INTERNAL_ERROR: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Data = 0,
    WindowUpdate = 1,
    Ping = 2,
    GoAway = 3,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) flags: u16,
    pub(crate) stream: u32,
    /// The payload's length, the window increment, the ping's ID or the error code, depending on `kind`.
    pub(crate) length: u32,
}

/// Splits input into frames, without buffering payloads. A data frame that spans several inputs comes out as several
/// frames with the same meaning.
#[derive(Default)]
pub(crate) struct Decoder {
    partial: [u8; HEADER_LEN],
    filled: usize,
    /// The remainder of a data frame.
    rest: Option<Header>,
}

impl Header {
    pub(crate) fn data(stream: u32, length: u32) -> Header {
        Header { kind: Kind::Data, flags: 0, stream, length }
    }

    pub(crate) fn window_update(stream: u32, increment: u32) -> Header {
        Header { kind: Kind::WindowUpdate, flags: 0, stream, length: increment }
    }

    /// Creates a frame with only flags. They never go on data, because Go applies them first and a reader could see FIN
    /// too early.
    pub(crate) fn signal(stream: u32, flags: u16) -> Header {
        Header { kind: Kind::WindowUpdate, flags, stream, length: 0 }
    }

    pub(crate) fn ping(flags: u16, id: u32) -> Header {
        Header { kind: Kind::Ping, flags, stream: 0, length: id }
    }

    pub(crate) fn go_away(code: u32) -> Header {
        Header { kind: Kind::GoAway, flags: 0, stream: 0, length: code }
    }

    pub(crate) fn has(self, flag: u16) -> bool {
        self.flags & flag != 0
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[VERSION, self.kind as u8]);
        out.extend_from_slice(&self.flags.to_be_bytes());
        out.extend_from_slice(&self.stream.to_be_bytes());
        out.extend_from_slice(&self.length.to_be_bytes());
    }

    fn parse(bytes: [u8; HEADER_LEN]) -> Result<Header, Error> {
        let [version, kind, f0, f1, s0, s1, s2, s3, length @ ..] = bytes;
        let kind = match (version, kind) {
            (VERSION, 0) => Kind::Data,
            (VERSION, 1) => Kind::WindowUpdate,
            (VERSION, 2) => Kind::Ping,
            (VERSION, 3) => Kind::GoAway,
            _ => return Err(Error::Malformed { version, kind }),
        };
        let stream = u32::from_be_bytes([s0, s1, s2, s3]);
        let length = u32::from_be_bytes(length);
        if kind == Kind::Data && length > WINDOW {
            return Err(Error::WindowExceeded(stream));
        }
        Ok(Header { kind, flags: u16::from_be_bytes([f0, f1]), stream, length })
    }
}

impl Decoder {
    /// Takes the next frame from `input`. Returns `None` once all of it is consumed.
    pub(crate) fn decode<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<(Header, &'a [u8])>, Error> {
        let mut header = match self.rest.take() {
            Some(rest) => rest,
            None => {
                let part = take(input, HEADER_LEN - self.filled);
                self.partial[self.filled..][..part.len()].copy_from_slice(part);
                self.filled += part.len();
                if self.filled < HEADER_LEN {
                    return Ok(None);
                }
                self.filled = 0;
                Header::parse(self.partial)?
            }
        };
        let length = if header.kind == Kind::Data { header.length as usize } else { 0 };
        let payload = take(input, length);
        if payload.len() < length {
            if payload.is_empty() {
                self.rest = Some(header);
                return Ok(None);
            }
            // The stream ends only after the whole payload.
            let flags = header.flags & (FIN | RST);
            let length = (length - payload.len()) as u32;
            self.rest = Some(Header { flags, length, ..header });
            header.flags &= !flags;
            header.length -= length;
        }
        Ok(Some((header, payload)))
    }
}

/// Removes up to `max` bytes from the front of `input`.
fn take<'a>(input: &mut &'a [u8], max: usize) -> &'a [u8] {
    let all: &'a [u8] = input;
    let (front, rest) = all.split_at(max.min(all.len()));
    *input = rest;
    front
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn a_split_data_frame_opens_first_and_ends_last() {
        let wire = b"\0\0\0\x06\0\0\0\x02\0\0\0\x05hello";
        let mut decoder = Decoder::default();
        let mut frames = Vec::new();
        for mut input in [&wire[..5], &wire[5..12], &wire[12..14], &wire[14..]] {
            while let Some(frame) = decoder.decode(&mut input).unwrap() {
                frames.push(frame);
            }
        }
        let part = |flags, length| Header { flags, ..Header::data(2, length) };
        assert_eq!(frames, [(part(ACK, 2), &b"he"[..]), (part(FIN, 3), &b"llo"[..])]);
    }
}
