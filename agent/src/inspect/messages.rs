//! Rendering of one direction of a captured WebSocket stream (RFC 6455), one line per message.

use std::fmt::Write as _;

use super::decompress::Messages;

/// The maximum number of bytes shown of a binary message.
const MAX_BINARY_BYTES: usize = 4096;
/// The opcodes. Those from [`CLOSE`] up are control frames, which are not part of a message (section 5.2).
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const CLOSE: u8 = 8;

/// A frame, or several fragments joined into a message.
struct Frame {
    is_final: bool,
    /// Whether the frame is compressed with `permessage-deflate` (RFC 7692), which browsers always offer.
    is_compressed: bool,
    opcode: u8,
    /// The payload, with its mask removed.
    payload: Vec<u8>,
    /// Whether the end was not captured, or has not arrived yet.
    is_truncated: bool,
}

/// Renders each message as a line such as `text 5 B: hello`.
pub(super) fn lines(kept: &[u8]) -> String {
    let mut rest = kept;
    let mut text = String::new();
    let mut inflater = Messages::default();
    let mut partial: Option<Frame> = None;
    while let Some(frame) = next_frame(&mut rest) {
        if frame.opcode >= CLOSE {
            // Control frames may appear between the fragments of a message (section 5.4).
            frame.write(&mut text, &mut inflater);
            continue;
        }
        let message = match partial.take() {
            Some(message) if frame.opcode == CONTINUATION => message.append(frame),
            _ => frame,
        };
        match message.is_final {
            true => message.write(&mut text, &mut inflater),
            false => partial = Some(message),
        }
    }
    if let Some(message) = partial {
        Frame { is_truncated: true, ..message }.write(&mut text, &mut inflater);
    }
    text
}

/// Consumes one frame (section 5.2). Returns `None` if its header is incomplete.
fn next_frame(rest: &mut &[u8]) -> Option<Frame> {
    let [first, second, more @ ..] = *rest else { return None };
    let (length, more) = match second & 0x7f {
        126 => more.split_first_chunk().map(|(length, more)| (u16::from_be_bytes(*length).into(), more))?,
        127 => more.split_first_chunk().map(|(length, more)| (u64::from_be_bytes(*length), more))?,
        length => (u64::from(length), more),
    };
    let (mask, more) = match second & 0x80 {
        0 => ([0; 4], more),
        _ => more.split_first_chunk().map(|(mask, more)| (*mask, more))?,
    };
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let (payload, after) = more.split_at(length.min(more.len()));
    *rest = after;
    Some(Frame {
        is_final: first & 0x80 != 0,
        is_compressed: first & 0x40 != 0,
        opcode: first & 0x0f,
        payload: payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect(),
        is_truncated: payload.len() < length,
    })
}

impl Frame {
    fn append(mut self, more: Frame) -> Frame {
        self.payload.extend(more.payload);
        Frame { is_final: more.is_final, is_truncated: more.is_truncated, ..self }
    }

    fn write(self, text: &mut String, inflater: &mut Messages) {
        let decoded = if self.is_compressed {
            inflater.open(&self.payload, self.is_truncated)
        } else {
            Some(self.payload)
        };
        let name = match self.opcode {
            TEXT => "text",
            2 => "binary",
            CLOSE => "close",
            9 => "ping",
            10 => "pong",
            _ => "unknown",
        };
        let end = if self.is_truncated { " … truncated" } else { "" };
        // Writing to a `String` cannot fail.
        let _ = match (self.opcode, decoded) {
            (_, None) => writeln!(text, "{name}, compressed{end}"),
            (_, Some(payload)) if payload.is_empty() => writeln!(text, "{name}{end}"),
            // The payload is a status code and a reason (section 5.5.1).
            (CLOSE, Some(payload)) if payload.len() >= 2 => {
                let status = u16::from_be_bytes([payload[0], payload[1]]);
                writeln!(
                    text,
                    "{}",
                    format!("close {status} {}", String::from_utf8_lossy(&payload[2..])).trim_end()
                )
            }
            (TEXT, Some(payload)) => {
                writeln!(text, "{name} {} B: {}{end}", payload.len(), String::from_utf8_lossy(&payload))
            }
            (_, Some(payload)) => {
                let bytes: String =
                    payload.iter().take(MAX_BINARY_BYTES).map(|byte| format!(" {byte:02x}")).collect();
                let more = if payload.len() > MAX_BINARY_BYTES { " …" } else { "" };
                writeln!(text, "{name} {} B:{bytes}{more}{end}", payload.len())
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_one_line_regardless_of_framing() {
        let masked = b"\x81\x85\x01\x02\x03\x04\x69\x67\x6f\x68\x6e";
        // A fragmented text message with a ping in the middle.
        let parts = b"\x01\x03hel\x89\x00\x80\x02lo";
        let wide = [b"\x82\x7e\x01\x00", &[7; 256][..]].concat();
        let all = [masked, &parts[..], &wide, b"\x88\x05\x03\xe8bye", b"\x88\x00", b"\x81\x09cut"].concat();
        let binary = " 07".repeat(256);
        assert_eq!(
            lines(&all),
            format!(
                "text 5 B: hello\nping\ntext 5 B: hello\nbinary 256 B:{binary}\nclose 1000 bye\nclose\n\
                 text 3 B: cut … truncated\n"
            )
        );
        for end in 0..all.len() {
            // Truncation at any point must not panic.
            lines(&all[..end]);
        }
        assert_eq!(lines(b"\x01\x03hel"), "text 3 B: hel … truncated\n", "the final fragment is missing");
    }

    #[cfg(feature = "unpack")]
    #[test]
    fn compressed_messages_share_a_context() {
        // RFC 7692, section 7.2.3.2: "Hello" twice; the second refers back to the first.
        let first = b"\xc1\x07\xf2\x48\xcd\xc9\xc9\x07\x00";
        let second = b"\xc1\x05\xf2\x00\x11\x00\x00";
        let hello = "text 5 B: Hello\n";
        assert_eq!(lines(&[&first[..], second].concat()), hello.repeat(2));
        // Section 7.2.3.4: a final block. The next message starts a new stream.
        let ended = b"\xc1\x08\xf3\x48\xcd\xc9\xc9\x07\x00\x00";
        assert_eq!(lines(&[&ended[..], first].concat()), hello.repeat(2));
        // Section 7.2.3.1, in two frames.
        assert_eq!(lines(b"\x41\x03\xf2\x48\xcd\x80\x04\xc9\xc9\x07\x00"), hello);
        assert_eq!(lines(b"\xc1\x03\xff\xff\xff\x81\x01a"), "text, compressed\ntext 1 B: a\n");
    }
}
