//! The parser for HTTP/1 response heads (RFC 9112, sections 4 and 5).
//!
//! It skips invalid header lines, as NGINX does, and accepts a bare LF and obsolete line folding (sections 2.2 and
//! 5.2).

use std::mem::MaybeUninit;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version, response};
use httparse::{Header, ParserConfig, Status};
use piko_wire::header_kind::{HeaderKind, HeaderKinds};
use piko_wire::headers::has_token;

use crate::client::error::{AgentFailure, bad_response, is_http2, is_tls};
use crate::client::head::Coding;
use crate::limits::{MAX_BUFFER, MAX_HEADERS};

/// Heads with up to this many headers are parsed without an allocation.
const STACK_HEADERS: usize = 100;

/// A response head, with the headers that describe the connection taken out.
pub(super) struct ParsedHead {
    pub(super) parts: response::Parts,
    /// The kinds of the headers in `parts`.
    pub(super) kinds: HeaderKinds,
    pub(super) coding: Coding,
    /// The service keeps the connection open (RFC 9112, section 9.3).
    pub(super) persistent: bool,
    /// The idle timeout that the service announced in `Keep-Alive`.
    pub(super) idle_timeout: Option<Duration>,
}

/// The state of the incremental parser.
#[derive(Default)]
pub(super) struct HeadParser {
    /// The length of the input that was last found incomplete.
    scanned: usize,
}

impl HeadParser {
    /// Takes the next head from `read`. Returns `None` if more input is needed.
    pub(super) fn take(&mut self, read: &mut BytesMut) -> Result<Option<ParsedHead>, AgentFailure> {
        // Parsing again after every read would take quadratic time.
        if self.scanned == 0 || has_empty_line(&read[self.scanned.saturating_sub(2)..]) {
            let parsed = match parse(read, &mut [MaybeUninit::uninit(); STACK_HEADERS]) {
                // The head may only have more headers than fit on the stack.
                Err(AgentFailure::ResponseHeaders) => {
                    parse(read, &mut vec![MaybeUninit::uninit(); MAX_HEADERS])
                }
                parsed => parsed,
            };
            if let Some((head, length)) = parsed? {
                read.advance(length);
                self.scanned = 0;
                return Ok(Some(head));
            }
        }

        self.scanned = read.len();
        if read.len() < MAX_BUFFER { Ok(None) } else { Err(AgentFailure::ResponseHeaders) }
    }
}

fn has_empty_line(bytes: &[u8]) -> bool {
    (0..bytes.len()).any(|at| matches!(bytes[at..], [b'\n', b'\n', ..] | [b'\n', b'\r', b'\n', ..]))
}

/// Parses the head at the start of `input`, if it is complete. Returns it with its length.
fn parse<'a>(
    input: &'a [u8],
    storage: &mut [MaybeUninit<Header<'a>>],
) -> Result<Option<(ParsedHead, usize)>, AgentFailure> {
    let mut config = ParserConfig::default();
    config.ignore_invalid_headers_in_responses(true).allow_obsolete_multiline_headers_in_responses(true);
    let mut parsed = httparse::Response::new(&mut []);
    let length = match config.parse_response_with_uninit_headers(&mut parsed, input, storage) {
        Ok(Status::Partial) => return Ok(None),
        Ok(Status::Complete(length)) if length <= MAX_BUFFER => length,
        Ok(Status::Complete(_)) | Err(httparse::Error::TooManyHeaders) => {
            return Err(AgentFailure::ResponseHeaders);
        }
        Err(_) if is_http2(input) => return Err(AgentFailure::SpeaksHttp2),
        Err(_) if is_tls(input) => return Err(AgentFailure::SpeaksTls),
        Err(error) => return Err(bad_response(error)),
    };
    Ok(Some((convert(&parsed, &input[..length])?, length)))
}

/// Converts a complete head from httparse's form, which borrows from `input`.
fn convert(parsed: &httparse::Response<'_, '_>, input: &[u8]) -> Result<ParsedHead, AgentFailure> {
    let (mut parts, ()) = Response::new(()).into_parts();
    parts.status = StatusCode::from_u16(parsed.code.unwrap_or_default()).map_err(bad_response)?;
    parts.version = if parsed.version == Some(1) { Version::HTTP_11 } else { Version::HTTP_10 };
    parts.headers = HeaderMap::with_capacity(parsed.headers.len());

    // The values share one copy of the head. HPACK retains some, which must not pin a body's buffer.
    let shared = Bytes::copy_from_slice(input);
    let mut kinds = HeaderKinds::default();
    let mut coding = Coding::Absent;
    let mut close = false;
    let mut keep_alive = false;
    let mut idle_timeout = None;
    for &Header { name, value } in parsed.headers.iter() {
        // httparse has checked the characters, but not the length.
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| AgentFailure::ResponseHeaders)?;
        let kind = HeaderKind::of(&name);
        match kind {
            HeaderKind::TransferEncoding => coding = coding.and(value),
            HeaderKind::Connection if value.eq_ignore_ascii_case(b"keep-alive") => keep_alive = true,
            HeaderKind::HopByHop if name.as_str() == "keep-alive" => {
                idle_timeout = idle_timeout.or_else(|| timeout_parameter(value));
            }
            _ => {
                let start = value.as_ptr().addr() - input.as_ptr().addr();
                let value = header_value(shared.slice(start..start + value.len()), value)?;
                if kind == HeaderKind::Connection {
                    close |= has_token(&value, "close");
                    keep_alive |= has_token(&value, "keep-alive");
                }
                kinds = kinds.with(kind);
                parts.headers.try_append(name, value).map_err(|_| AgentFailure::ResponseHeaders)?;
            }
        }
    }

    let persistent = !close && (keep_alive || parts.version == Version::HTTP_11);
    Ok(ParsedHead { parts, kinds, coding, persistent, idle_timeout })
}

/// Converts a header value, of which `shared` and `raw` hold the same bytes. Each line break of a folded value becomes
/// a space.
fn header_value(shared: Bytes, raw: &[u8]) -> Result<HeaderValue, AgentFailure> {
    HeaderValue::from_maybe_shared(shared).or_else(|_| {
        let lines: Vec<_> = raw.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
        HeaderValue::from_bytes(&lines.join(&b' ')).map_err(bad_response)
    })
}

/// Parses the idle timeout from a `Keep-Alive` value such as `timeout=5`.
fn timeout_parameter(value: &[u8]) -> Option<Duration> {
    for parameter in std::str::from_utf8(value).ok()?.split(',') {
        if let Some((name, value)) = parameter.split_once('=')
            && name.trim().eq_ignore_ascii_case("timeout")
            && let Ok(seconds) = value.trim().parse::<u32>()
        {
            return Some(Duration::from_secs(seconds.into()));
        }
    }
    None
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn take(head: &str) -> Result<Option<ParsedHead>, AgentFailure> {
        HeadParser::default().take(&mut BytesMut::from(head))
    }

    #[test]
    fn keep_alive_timeout_is_parsed() {
        let parse = |value| {
            take(&format!("HTTP/1.1 200 OK\r\nKeep-Alive: {value}\r\n\r\n")).unwrap().unwrap().idle_timeout
        };
        assert_eq!(parse("timeout=5"), Some(Duration::from_secs(5)));
        assert_eq!(parse("max=100, Timeout = 2"), Some(Duration::from_secs(2)));
        assert_eq!(parse("timeout=soon"), None);
        assert_eq!(parse("max=100"), None);
        assert_eq!(parse("timeout=18446744073709551615"), None, "the expiry would overflow");
    }

    #[test]
    fn head_is_limited_in_size_and_fields() {
        let fields = |count| format!("HTTP/1.1 200 OK\r\n{}\r\n", "a: b\r\n".repeat(count));
        assert_eq!(take(&fields(MAX_HEADERS)).unwrap().unwrap().parts.headers.len(), MAX_HEADERS);
        assert_eq!(take(&fields(MAX_HEADERS + 1)).err(), Some(AgentFailure::ResponseHeaders));
        let endless = format!("HTTP/1.1 200 OK\r\na: {}", "b".repeat(MAX_BUFFER));
        assert!(take(&endless[..MAX_BUFFER - 1]).unwrap().is_none());
        assert_eq!(take(&endless).err(), Some(AgentFailure::ResponseHeaders));
        assert_eq!(take(&(endless + "\r\n\r\n")).err(), Some(AgentFailure::ResponseHeaders));
    }
}
