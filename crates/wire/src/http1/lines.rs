//! Line sections terminated by an empty line, as in heads and trailers (RFC 9112, sections 2.1 and 7.1.2).
//!
//! Only CRLF ends a line. Parsers disagree about a bare LF, which enables request smuggling.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};

/// An incremental search for the empty line. The input may grow between calls, and each byte is scanned once.
#[derive(Debug, Default)]
pub struct Lines {
    /// The number of bytes scanned so far.
    at: usize,
    /// The offset at which the current line starts.
    line: usize,
    /// The number of complete lines before the empty one.
    pub count: usize,
    /// The offset after the first line's CRLF, once that has arrived.
    pub first: Option<usize>,
}

/// The error for a line that ends with a bare LF.
#[derive(Debug, PartialEq, Eq)]
pub struct Malformed;

impl Lines {
    /// Returns the offset after the empty line, if it has arrived.
    pub fn end(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while let Some(found) = memchr::memchr(b'\n', &bytes[self.at..]) {
            let newline = self.at + found;
            let text_end = newline.checked_sub(1).filter(|at| bytes[*at] == b'\r').ok_or(Malformed)?;
            let empty = text_end == self.line;
            self.at = newline + 1;
            self.line = self.at;
            if empty {
                return Ok(Some(self.at));
            }
            self.first.get_or_insert(self.at);
            self.count += 1;
        }
        self.at = bytes.len();
        Ok(None)
    }
}

/// An invalid header section.
#[derive(Debug, PartialEq, Eq)]
pub enum HeaderError {
    /// A line is not a valid header.
    Malformed,
    /// The section has more headers than a `HeaderMap` can hold.
    TooMany,
}

/// Parses a complete section of `count` headers plus the empty line. The values share the section's memory.
pub fn parse_section(section: &Bytes, count: usize) -> Result<HeaderMap, HeaderError> {
    // A buffer on the stack avoids an allocation in the common case.
    const STACK_HEADERS: usize = 32;
    if count <= STACK_HEADERS {
        read(section, &mut [httparse::EMPTY_HEADER; STACK_HEADERS])
    } else {
        read(section, &mut vec![httparse::EMPTY_HEADER; count])
    }
}

fn read<'s>(section: &'s Bytes, buffer: &mut [httparse::Header<'s>]) -> Result<HeaderMap, HeaderError> {
    // httparse accepts a bare LF, but `Lines` has already rejected those.
    let parsed = match httparse::parse_headers(section, buffer) {
        Ok(httparse::Status::Complete((all, parsed))) if all == section.len() => parsed,
        _ => return Err(HeaderError::Malformed),
    };
    // One extra slot for the request ID avoids a reallocation.
    let mut headers = HeaderMap::try_with_capacity(parsed.len() + 1).map_err(|_| HeaderError::TooMany)?;
    for field in parsed {
        let name = HeaderName::from_bytes(field.name.as_bytes()).map_err(|_| HeaderError::Malformed)?;
        let value = HeaderValue::from_maybe_shared(section.slice_ref(field.value));
        headers
            .try_append(name, value.map_err(|_| HeaderError::Malformed)?)
            .map_err(|_| HeaderError::TooMany)?;
    }
    Ok(headers)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn finds_empty_line_in_incremental_input() {
        let bytes = b"GET / HTTP/1.1\r\nHost: x\r\n\r\nrest\r\n\r\n";
        let whole = Lines::default().end(bytes);
        assert_eq!(whole, Ok(Some(27)));
        let mut lines = Lines::default();
        for len in 0..27 {
            assert_eq!(lines.end(&bytes[..len]), Ok(None), "{len}");
        }
        assert_eq!(lines.end(&bytes[..27]), whole);
        assert_eq!((lines.count, lines.first), (2, Some(16)));
    }

    #[test]
    fn rejects_bare_lf() {
        for bad in [&b"\n"[..], b"a\n", b"a\r\nb\n\r\n", b"a\r\n\n"] {
            assert_eq!(Lines::default().end(bad), Err(Malformed), "{}", bad.escape_ascii());
        }
        assert_eq!(Lines::default().end(b"a\rb\r\n\r\n"), Ok(Some(7)), "a bare CR is left to httparse");
    }
}
