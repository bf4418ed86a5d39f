//! Decompression of bodies and WebSocket messages for display.

use std::io::Read;

use http::HeaderMap;
use http::header::CONTENT_ENCODING;

/// The maximum decompressed size in bytes. A small input can expand to gigabytes.
const MAX_DECOMPRESSED: u64 = 1 << 20;

/// Decompresses the recorded part of a body. Returns `None` if it is not compressed, uses an unknown encoding or is too
/// large.
pub(super) fn open(headers: &HeaderMap, kept: &[u8]) -> Option<Vec<u8>> {
    let coding = headers.get(CONTENT_ENCODING)?.to_str().ok()?.trim().to_ascii_lowercase();
    let mut decompressed = Vec::new();
    match reader(&coding, kept)?.take(MAX_DECOMPRESSED + 1).read_to_end(&mut decompressed) {
        // A truncated body ends in an error, but the output up to that point is valid.
        Err(_) if decompressed.is_empty() => None,
        _ => (decompressed.len() as u64 <= MAX_DECOMPRESSED).then_some(decompressed),
    }
}

#[cfg(feature = "unpack")]
fn reader<'a>(coding: &str, compressed: &'a [u8]) -> Option<Box<dyn Read + 'a>> {
    Some(match coding {
        "gzip" | "x-gzip" => Box::new(flate2::read::MultiGzDecoder::new(compressed)),
        "deflate" => Box::new(flate2::read::ZlibDecoder::new(compressed)),
        "br" => Box::new(brotli_decompressor::Decompressor::new(compressed, 4096)),
        _ => return None,
    })
}

/// The decompressor for one direction of a WebSocket. Messages must be passed in order, since each may refer to earlier
/// ones (RFC 7692).
#[cfg(feature = "unpack")]
pub(super) struct Messages {
    stream: flate2::Decompress,
    /// The number of bytes decompressed so far.
    decompressed: usize,
}

#[cfg(feature = "unpack")]
impl Default for Messages {
    fn default() -> Messages {
        Messages { stream: flate2::Decompress::new(false), decompressed: 0 }
    }
}

#[cfg(feature = "unpack")]
impl Messages {
    /// Decompresses the next message, which may be truncated. Returns `None` if it is corrupt or the total exceeds the
    /// limit.
    pub(super) fn open(&mut self, compressed: &[u8], truncated: bool) -> Option<Vec<u8>> {
        // The sender strips these trailing bytes (section 7.2.1).
        let end: &[u8] = if truncated { &[] } else { &[0, 0, 0xff, 0xff] };
        let compressed = [compressed, end].concat();
        let mut rest = &compressed[..];
        let mut decompressed = Vec::new();
        loop {
            decompressed.reserve(1024 + rest.len());
            let read = self.stream.total_in();
            let old_len = decompressed.len();
            let status =
                self.stream.decompress_vec(rest, &mut decompressed, flate2::FlushDecompress::Sync).ok()?;
            let read = usize::try_from(self.stream.total_in() - read).ok()?;
            rest = &rest[read..];
            self.decompressed += decompressed.len() - old_len;
            if self.decompressed as u64 > MAX_DECOMPRESSED {
                return None;
            }
            if status == flate2::Status::StreamEnd {
                self.stream.reset(false);
                return Some(decompressed);
            }
            if decompressed.len() < decompressed.capacity() && (rest.is_empty() || read == 0) {
                return Some(decompressed);
            }
        }
    }
}

/// A stub, so that a program that embeds an agent can omit the decompression crates.
#[cfg(not(feature = "unpack"))]
fn reader(_: &str, _: &[u8]) -> Option<std::io::Empty> {
    None
}

/// A stub for builds without the decompression crates.
#[cfg(not(feature = "unpack"))]
#[derive(Default)]
pub(super) struct Messages {}

#[cfg(not(feature = "unpack"))]
impl Messages {
    #[allow(clippy::unused_self, reason = "matches the stateful version")]
    pub(super) fn open(&mut self, _: &[u8], _: bool) -> Option<Vec<u8>> {
        None
    }
}

#[cfg(test)]
#[cfg(feature = "unpack")]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::io::Write as _;
    use std::sync::Arc;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use http::{Method, StatusCode};
    use piko_service::client::body::BodyTap as _;
    use piko_service::relay::Direction;

    use super::*;
    use crate::config::InspectConfig;
    use crate::inspect::filter::Filter;
    use crate::inspect::view;
    use crate::recording::capture::RecordedRequest;
    use crate::recording::exchange::RequestHead;
    use crate::recording::ring::Ring;

    fn decompressed(coding: &str, kept: &[u8]) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_ENCODING, coding.parse().unwrap());
        open(&headers, kept).map(|decompressed| String::from_utf8(decompressed).unwrap())
    }

    fn gzip(text: &[u8]) -> Vec<u8> {
        let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
        compressed.write_all(text).unwrap();
        compressed.finish().unwrap()
    }

    #[test]
    fn decompresses_complete_and_truncated_bodies() {
        let compressed = gzip(b"hello");
        assert_eq!(decompressed("gzip", &compressed).as_deref(), Some("hello"));
        assert_eq!(decompressed("GZIP ", &compressed[..compressed.len() - 4]).as_deref(), Some("hello"));
        // `printf hello | brotli`.
        let brotli = b"\x0b\x02\x80hello\x03";
        assert_eq!(decompressed("br", brotli).as_deref(), Some("hello"));
        assert_eq!(decompressed("br", &brotli[..8]).as_deref(), Some("hello"));
        for (coding, kept) in
            [("gzip", &b"hello"[..]), ("br", b"hello"), ("zstd", &compressed), ("identity", b"")]
        {
            assert_eq!(decompressed(coding, kept), None, "{coding}");
        }
    }

    #[test]
    fn compressed_response_is_searchable_and_shown_as_text() {
        let ring = Arc::new(Ring::new(&InspectConfig::default()));
        let path = "/".parse().unwrap();
        let host = String::new();
        let headers = HeaderMap::new();
        let request_head = RequestHead { method: Method::GET, path, host, headers, upgrade: None };
        let recorded = RecordedRequest::begin(&ring, "a", request_head, None).unwrap();
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_ENCODING, "gzip".parse().unwrap());
        recorded.response_head(StatusCode::OK, &headers);
        recorded.tap(Direction::Down).on_data(&gzip(b"hello"));
        let one = ring.one(1).unwrap();
        assert!(Filter::parse("text=hello").unwrap().matches(&one, &ring.secrets));
        assert_eq!(view::whole(&one, &ring.secrets)["response"]["text"], "hello");
    }

    #[test]
    fn oversized_output_is_rejected() {
        assert_eq!(decompressed("gzip", &gzip(&vec![0; 2 << 20])), None);
    }
}
