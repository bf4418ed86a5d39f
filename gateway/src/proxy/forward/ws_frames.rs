//! Frame boundary tracking for a proxied WebSocket stream (RFC 6455, section 5.2), without buffering.
//!
//! A node that shuts down sends its own close frame. It can do so only between frames, or the client would read it as
//! payload.

use bytes::Bytes;

/// A server's close frame with status 1001 (going away). Browsers treat it as a reason to reconnect, not as an error.
pub(crate) const GOING_AWAY: Bytes = Bytes::from_static(&[0x88, 0x02, 0x03, 0xe9]);

/// The parser's position in the current frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Frames {
    /// The stream is between frames.
    #[default]
    Boundary,
    /// The first byte has passed, and the length byte is next.
    Length,
    /// The parser is in an extended length, which has `length_left` more bytes and the value `length` so far. `mask` is
    /// the size of the masking key that follows.
    ExtendedLength { length_left: u8, length: u64, mask: u8 },
    /// The parser is in the masking key or the payload, with this many bytes remaining.
    Payload(u64),
    /// A close frame has started; no frame may follow it (section 5.5.1).
    Closed,
}

impl Frames {
    /// Advances over forwarded bytes.
    pub(crate) fn pass(&mut self, mut data: &[u8]) {
        while let Some((&byte, rest)) = data.split_first() {
            *self = match *self {
                Frames::Closed => return,
                Frames::Boundary if byte & 0x0f == 8 => Frames::Closed,
                Frames::Boundary => Frames::Length,
                Frames::Length => {
                    let mask = if byte & 0x80 == 0 { 0 } else { 4 };
                    match byte & 0x7f {
                        126 => Frames::ExtendedLength { length_left: 2, length: 0, mask },
                        127 => Frames::ExtendedLength { length_left: 8, length: 0, mask },
                        short => Frames::payload(u64::from(short), mask),
                    }
                }
                Frames::ExtendedLength { length_left, length, mask } => {
                    let length = length << 8 | u64::from(byte);
                    match length_left {
                        1 => Frames::payload(length, mask),
                        left => Frames::ExtendedLength { length_left: left - 1, length, mask },
                    }
                }
                Frames::Payload(left) => {
                    let available = data.len() as u64;
                    if left > available {
                        *self = Frames::Payload(left - available);
                        return;
                    }
                    // `left` is at most `data.len()`, so the cast is lossless.
                    data = data.get(left as usize..).unwrap_or_default();
                    *self = Frames::Boundary;
                    continue;
                }
            };
            data = rest;
        }
    }

    /// Whether a frame can be inserted here.
    pub(crate) fn at_boundary(self) -> bool {
        self == Frames::Boundary
    }

    /// Whether a close frame was seen. After that, the stream is complete however it ends.
    pub(crate) fn is_closed(self) -> bool {
        self == Frames::Closed
    }

    fn payload(length: u64, mask: u8) -> Frames {
        match length.saturating_add(u64::from(mask)) {
            0 => Frames::Boundary,
            rest => Frames::Payload(rest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(first: u8, length: usize, masked: bool) -> Vec<u8> {
        let mask = if masked { 0x80 } else { 0 };
        let mut frame = vec![first];
        match length {
            0..=125 => frame.push(mask | length as u8),
            126..=0xffff => {
                frame.push(mask | 126);
                frame.extend((length as u16).to_be_bytes());
            }
            _ => {
                frame.push(mask | 127);
                frame.extend((length as u64).to_be_bytes());
            }
        }
        frame.extend(vec![0x88; length + if masked { 4 } else { 0 }]);
        frame
    }

    #[test]
    fn boundaries_are_found_for_any_chunk_size() {
        let frames: Vec<_> = [(0x81, 5), (0x01, 0), (0x00, 125), (0x89, 126), (0x82, 70_000), (0x80, 300)]
            .into_iter()
            .flat_map(|(first, length)| [frame(first, length, false), frame(first, length, true)])
            .collect();
        let mut boundaries = vec![0];
        for frame in &frames {
            boundaries.push(boundaries[boundaries.len() - 1] + frame.len());
        }
        let all = frames.concat();
        for step in [1, 2, 3, 7, 64, 4096, all.len()] {
            let mut frames = Frames::default();
            let mut at = 0;
            for chunk in all.chunks(step) {
                assert_eq!(frames.at_boundary(), boundaries.contains(&at), "at {at} by {step}");
                frames.pass(chunk);
                at += chunk.len();
            }
            assert!(frames.at_boundary(), "at the end, by {step}");
        }
    }

    #[test]
    fn going_away_is_a_close_frame_and_ends_the_stream() {
        let mut frames = Frames::default();
        frames.pass(&GOING_AWAY);
        assert!(!frames.at_boundary() && frames.is_closed());
        frames.pass(&frame(0x81, 1, false));
        assert!(!frames.at_boundary());
    }

    #[test]
    fn an_oversized_length_does_not_panic() {
        let mut frames = Frames::default();
        frames.pass(&[0x82, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 2, 3, 4, 5]);
        assert!(!frames.at_boundary());
    }
}
