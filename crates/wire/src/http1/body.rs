//! An incremental decoder for bodies (RFC 9112, sections 6 and 7).

use bytes::{Buf as _, Bytes, BytesMut};
use http::HeaderMap;

use super::lines::{self, HeaderError, Lines, Malformed};
use crate::framing::Framing;

/// Maximum length of a chunk-size line including extensions, in bytes.
const MAX_CHUNK_LINE: usize = 1 << 10;
/// Maximum total bytes of chunk extensions per body. They are validated and discarded.
const MAX_EXTENSIONS: usize = 16 << 10;
/// Maximum hex digits in a chunk size (64 bits).
const MAX_DIGITS: usize = 16;
/// Maximum size of the trailer section, in bytes. Checksums, signatures and statuses need a few hundred.
const MAX_TRAILERS: usize = 16 << 10;

/// A part of a body.
#[derive(Debug)]
pub enum Chunk {
    /// At least one byte of data.
    Data(Bytes),
    /// Trailers, which also end the body.
    Trailers(HeaderMap),
    /// The end of a body without trailers.
    End,
}

/// The reason a chunked body is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The chunk framing or a trailer is invalid.
    #[error("malformed chunked body")]
    Malformed,
    /// The trailer section exceeds its limit.
    #[error("trailers are too large")]
    TrailersTooLarge,
}

/// The state of decoding the remainder of a body.
#[derive(Debug, Default)]
pub enum Decoder {
    /// The body is complete or absent.
    #[default]
    Done,
    /// This many bytes remain, at least one.
    Length(u64),
    /// The body has the chunked transfer coding.
    Chunked(Chunked),
    /// The body is all bytes until the connection closes.
    Raw,
}

/// The state of decoding a chunked body.
#[derive(Debug, Default)]
pub struct Chunked {
    next: Next,
    /// The total length of the chunk extensions so far.
    extensions: usize,
    /// Whether padded chunk sizes and long extensions are accepted, as by [`Decoder::chunked_response`].
    lenient: bool,
}

/// The part of a chunked body that is expected next.
#[derive(Debug, Default)]
enum Next {
    /// A chunk-size line.
    #[default]
    Line,
    /// Chunk data, with the number of bytes remaining.
    Data(u64),
    /// The CRLF after a chunk's data.
    DataEnd,
    /// The trailer section.
    Trailers(Lines),
}

impl Decoder {
    /// Creates a decoder for a body with this framing.
    pub fn new(framing: Framing) -> Decoder {
        match framing {
            Framing::Absent | Framing::Length(0) => Decoder::Done,
            Framing::Length(length) => Decoder::Length(length),
            Framing::Open => Decoder::Chunked(Chunked::default()),
        }
    }

    /// Creates a decoder for a chunked response. Unlike a request's, it accepts chunk sizes that are padded with spaces
    /// or zeros, as some servers write them, and long extensions.
    pub fn chunked_response() -> Decoder {
        Decoder::Chunked(Chunked { lenient: true, ..Chunked::default() })
    }

    /// Whether the whole body has been taken.
    pub fn is_done(&self) -> bool {
        matches!(self, Decoder::Done)
    }

    /// Returns the number of bytes that are known to be outstanding, as a hint for the size of the next read. It is
    /// zero only if the body is done.
    pub fn left(&self) -> u64 {
        match self {
            Decoder::Done => 0,
            Decoder::Length(left) | Decoder::Chunked(Chunked { next: Next::Data(left), .. }) => *left,
            Decoder::Chunked(_) => 1,
            Decoder::Raw => u64::MAX,
        }
    }

    /// Takes the next chunk from `read`. Returns `None` if more input is needed.
    pub fn take(&mut self, read: &mut BytesMut) -> Result<Option<Chunk>, BodyError> {
        match self {
            Decoder::Done => Ok(Some(Chunk::End)),
            Decoder::Raw if read.is_empty() => Ok(None),
            Decoder::Raw => Ok(Some(Chunk::Data(read.split().freeze()))),
            Decoder::Length(left) => {
                let data = data(left, read);
                if *left == 0 {
                    *self = Decoder::Done;
                }
                Ok(data)
            }
            Decoder::Chunked(chunked) => {
                let chunk = chunked.take(read)?;
                // The terminator often arrives with the last data. Consuming it now lets both be forwarded together.
                let at_end = matches!(chunked.next, Next::DataEnd) && read.starts_with(LAST);
                if at_end {
                    read.advance(LAST.len());
                }
                if at_end || matches!(chunk, Some(Chunk::End | Chunk::Trailers(_))) {
                    *self = Decoder::Done;
                }
                Ok(chunk)
            }
        }
    }
}

/// A chunk's closing CRLF, followed by the last chunk and no trailers.
const LAST: &[u8] = b"\r\n0\r\n\r\n";

/// Takes up to `left` bytes from `read`.
fn data(left: &mut u64, read: &mut BytesMut) -> Option<Chunk> {
    if read.is_empty() {
        return None;
    }
    let available = usize::try_from(*left).unwrap_or(usize::MAX).min(read.len());
    *left -= available as u64;
    Some(Chunk::Data(read.split_to(available).freeze()))
}

impl Chunked {
    fn take(&mut self, read: &mut BytesMut) -> Result<Option<Chunk>, BodyError> {
        // Every iteration consumes input or returns.
        loop {
            match &mut self.next {
                Next::Line => {
                    let Some((length, line)) = self.line(read)? else { return Ok(None) };
                    read.advance(line);
                    self.next =
                        if length > 0 { Next::Data(length) } else { Next::Trailers(Lines::default()) };
                }
                Next::Data(left) => {
                    let data = data(left, read);
                    if *left == 0 {
                        self.next = Next::DataEnd;
                    }
                    return Ok(data);
                }
                Next::DataEnd => {
                    let available = read.len().min(2);
                    if read[..available] != b"\r\n"[..available] {
                        return Err(BodyError::Malformed);
                    }
                    if available < 2 {
                        return Ok(None);
                    }
                    read.advance(2);
                    self.next = Next::Line;
                }
                Next::Trailers(lines) => return trailers(lines, read),
            }
        }
    }

    /// Parses a chunk-size line. Returns the chunk size and the length of the line.
    fn line(&mut self, read: &[u8]) -> Result<Option<(u64, usize)>, BodyError> {
        let max_line = if self.lenient { MAX_EXTENSIONS } else { MAX_CHUNK_LINE };
        let prefix = &read[..read.len().min(max_line)];
        let digits = prefix.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        if (digits > MAX_DIGITS && !self.lenient) || (digits == 0 && !prefix.is_empty()) {
            return Err(BodyError::Malformed);
        }
        let Some(newline) = memchr::memchr(b'\n', prefix) else {
            return if prefix.len() == max_line { Err(BodyError::Malformed) } else { Ok(None) };
        };

        // Some parsers end the line at a bare LF and others treat it as part of an extension, which enables smuggling.
        let line = prefix[..newline].strip_suffix(b"\r").ok_or(BodyError::Malformed)?;
        let (length, extension) = line.split_at(digits);
        let is_padding = self.lenient && extension.iter().all(|byte| matches!(byte, b' ' | b'\t'));
        let extension = if is_padding { &[] } else { extension };
        if !is_valid_extension(extension) {
            return Err(BodyError::Malformed);
        }
        self.extensions += extension.len();
        if self.extensions > MAX_EXTENSIONS {
            return Err(BodyError::Malformed);
        }

        let length = std::str::from_utf8(length).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
        Ok(Some((length.ok_or(BodyError::Malformed)?, newline + 1)))
    }
}

/// Whether the text after a chunk size is empty, or starts with `;` and has no control character but a tab.
fn is_valid_extension(extension: &[u8]) -> bool {
    let is_text = |byte: &u8| *byte == b'\t' || !byte.is_ascii_control();
    extension.is_empty() || (extension.trim_ascii_start().starts_with(b";") && extension.iter().all(is_text))
}

/// Takes the trailer section from `read`, once all of it has arrived.
fn trailers(lines: &mut Lines, read: &mut BytesMut) -> Result<Option<Chunk>, BodyError> {
    let end = lines.end(read).map_err(|Malformed| BodyError::Malformed)?;
    if end.unwrap_or(read.len()) > MAX_TRAILERS {
        return Err(BodyError::TrailersTooLarge);
    }
    let Some(end) = end else { return Ok(None) };
    let section = read.split_to(end).freeze();
    if lines.count == 0 {
        return Ok(Some(Chunk::End));
    }
    match lines::parse_section(&section, lines.count) {
        Ok(headers) => Ok(Some(Chunk::Trailers(headers))),
        Err(HeaderError::Malformed) => Err(BodyError::Malformed),
        Err(HeaderError::TooMany) => Err(BodyError::TrailersTooLarge),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// A decoded body, and the input left for the next request.
    #[derive(Debug, PartialEq, Eq)]
    struct Read {
        data: Vec<u8>,
        trailers: String,
        rest: Vec<u8>,
        done: bool,
    }

    fn read(framing: Framing, bytes: &[u8], step: usize) -> Result<Read, BodyError> {
        let mut body = Decoder::new(framing);
        let mut buffer = BytesMut::new();
        let mut read = Read { data: vec![], trailers: String::new(), rest: vec![], done: body.is_done() };
        let mut chunks = bytes.chunks(step);
        while !read.done {
            match body.take(&mut buffer)? {
                Some(Chunk::Data(data)) => {
                    assert!(!data.is_empty());
                    read.data.extend_from_slice(&data);
                    read.done = body.is_done();
                }
                Some(Chunk::Trailers(headers)) => {
                    read.trailers = format!("{headers:?}");
                    read.done = true;
                }
                Some(Chunk::End) => read.done = true,
                None => match chunks.next() {
                    Some(chunk) => buffer.extend_from_slice(chunk),
                    None => break,
                },
            }
        }
        assert_eq!(read.done, body.is_done());
        for chunk in chunks {
            buffer.extend_from_slice(chunk);
        }
        read.rest = buffer.to_vec();
        Ok(read)
    }

    fn chunked(bytes: &[u8]) -> Result<Read, BodyError> {
        let whole = read(Framing::Open, bytes, bytes.len().max(1));
        for step in 1..bytes.len() {
            assert_eq!(read(Framing::Open, bytes, step), whole, "{} by {step}", bytes.escape_ascii());
        }
        whole
    }

    #[test]
    fn reads_exactly_content_length() {
        for step in 1..8 {
            let body = read(Framing::Length(5), b"hellonext", step).unwrap();
            assert_eq!((&body.data[..], &body.rest[..], body.done), (&b"hello"[..], &b"next"[..], true));
        }
        assert!(!read(Framing::Length(5), b"hell", 9).unwrap().done);
        let none = read(Framing::Absent, b"next", 9).unwrap();
        assert_eq!((none.done, &none.rest[..]), (true, &b"next"[..]));
    }

    #[test]
    fn decodes_chunks_and_keeps_pipelined_bytes() {
        for (bytes, data, trailers) in [
            (&b"0\r\n\r\nGET"[..], &b""[..], ""),
            (b"3\r\nabc\r\n0\r\n\r\nGET", b"abc", ""),
            (b"3\r\nabc\r\n00000A\r\n0123456789\r\n0\r\n\r\nGET", b"abc0123456789", ""),
            (b"3;a=b\r\nabc\r\n0;x\r\n\r\nGET", b"abc", ""),
            (b"3 ; a=\"b;c\"\r\nabc\r\n0\r\n\r\nGET", b"abc", ""),
            (
                b"1\r\n\n\r\n0\r\nX-Sum: 1\r\nx-sum:2\r\n\r\nGET",
                b"\n",
                "{\"x-sum\": \"1\", \"x-sum\": \"2\"}",
            ),
        ] {
            let body = chunked(bytes).unwrap();
            assert_eq!(
                (&body.data[..], body.trailers.as_str()),
                (data, trailers),
                "{}",
                bytes.escape_ascii()
            );
            assert_eq!((&body.rest[..], body.done), (&b"GET"[..], true), "{}", bytes.escape_ascii());
        }
        for part in [&b""[..], b"3", b"3\r", b"3\r\n", b"3\r\nab", b"3\r\nabc\r", b"0\r\n", b"0\r\nX: 1\r\n"]
        {
            assert!(!chunked(part).unwrap().done, "{}", part.escape_ascii());
        }
    }

    #[test]
    fn rejects_ambiguous_chunk_framing() {
        for bytes in [
            &b"3\nabc\n0\n\n"[..],
            b"3;\nabc\r\n0\r\n\r\n",
            b"3;a\nb\r\nabc\r\n0\r\n\r\n",
            b"3;\rx\r\nabc\r\n0\r\n\r\n",
            b"3;a\0\r\nabc\r\n0\r\n\r\n",
            b"3\rabc\r\n0\r\n\r\n",
            b" 3\r\nabc\r\n0\r\n\r\n",
            b"3 \r\nabc\r\n0\r\n\r\n",
            b"3 a\r\nabc\r\n0\r\n\r\n",
            b"+3\r\nabc\r\n0\r\n\r\n",
            b"-3\r\nabc\r\n0\r\n\r\n",
            b"0x3\r\nabc\r\n0\r\n\r\n",
            b"3g\r\nabc\r\n0\r\n\r\n",
            b"\r\n3\r\nabc\r\n0\r\n\r\n",
            b";a\r\nabc\r\n0\r\n\r\n",
            b"00000000000000003\r\nabc\r\n0\r\n\r\n",
            b"10000000000000003\r\nabc\r\n0\r\n\r\n",
            b"3\r\nabcd\r\n0\r\n\r\n",
            b"3\r\nabc0\r\n\r\n",
            b"3\r\nabc\n0\r\n\r\n",
            b"0\r\nX: 1\n\r\n",
            b"0\r\nX : 1\r\n\r\n",
            b"0\r\n X: 1\r\n\r\n",
            b"0\r\nX\r\n\r\n",
            b"0\r\nGET / HTTP/1.1\r\n\r\n",
        ] {
            // Data before the error may be delivered, but the body must never complete.
            assert_eq!(
                chunked(bytes).map(|read| read.done),
                Err(BodyError::Malformed),
                "{}",
                bytes.escape_ascii()
            );
        }
    }

    #[test]
    fn only_a_response_may_pad_its_chunk_sizes() {
        for size in ["3  ", "3\t", "00000000000000003"] {
            let bytes = format!("{size}\r\nabc\r\n0\r\n\r\n");
            assert_eq!(chunked(bytes.as_bytes()), Err(BodyError::Malformed));
            let mut body = Decoder::chunked_response();
            let chunk = body.take(&mut BytesMut::from(bytes.as_str()));
            assert!(matches!(chunk, Ok(Some(Chunk::Data(data))) if data == "abc") && body.is_done());
        }
    }

    #[test]
    fn limits_extensions_and_trailers() {
        let endless = [b"3;".to_vec(), vec![b'a'; MAX_CHUNK_LINE]].concat();
        assert_eq!(read(Framing::Open, &endless, 100), Err(BodyError::Malformed));
        let each = [b"1;".to_vec(), vec![b'a'; 900], b"\r\nx\r\n".to_vec()].concat();
        assert_eq!(read(Framing::Open, &each.repeat(20), 4096), Err(BodyError::Malformed));
        assert!(read(Framing::Open, &each.repeat(10), 4096).is_ok());
        let trailers = format!("0\r\n{}", "x-a: 1\r\n".repeat(MAX_TRAILERS / 8 + 1));
        assert_eq!(read(Framing::Open, trailers.as_bytes(), 4096), Err(BodyError::TrailersTooLarge));
    }
}
