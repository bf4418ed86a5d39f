//! A strict request head parser (RFC 9112, sections 2 to 5). Anything that parsers could disagree on is rejected.

use bytes::{Buf as _, Bytes, BytesMut};
use http::{HeaderMap, Method, Request, Uri, Version, header};
use piko_wire::http1::lines::{self, HeaderError, Lines, Malformed};
use pingora_http::RequestHeader;

use super::target;
use piko_policy::Failure;

/// The maximum number of empty lines before a request. Some old clients send one after a body (RFC 9112, section 2.2).
const MAX_EMPTY_LINES: usize = 4;
/// The maximum method length, in bytes. The longest registered method has 17.
const MAX_METHOD: usize = 32;
/// The combined length of ` HTTP/1.1`, CRLF and the space before the target.
const VERSION: usize = 12;

/// A rejected head: the failure to report, and a partial head for logging.
pub(crate) struct RefusedHead {
    pub(crate) failure: Failure,
    pub(crate) head: RequestHeader,
}

/// The state of the incremental parser for the next head.
#[derive(Default)]
pub(crate) struct Reader {
    lines: Lines,
    empty_lines: usize,
    /// The request line has been validated.
    begun: bool,
}

impl Reader {
    /// Takes the next head from `read`, with up to `max_bytes` of headers. Returns `None` if more input is needed.
    pub(crate) fn take(
        &mut self,
        read: &mut BytesMut,
        max_bytes: usize,
    ) -> Result<Option<RequestHeader>, Box<RefusedHead>> {
        while self.lines.count == 0 && read.starts_with(b"\r\n") {
            if self.empty_lines == MAX_EMPTY_LINES {
                return Err(refused(Failure::BadRequest, &[]));
            }
            self.empty_lines += 1;
            read.advance(2);
            self.lines = Lines::default();
        }

        let end = self.lines.end(read).map_err(|Malformed| refused(Failure::BadRequest, read))?;
        let line_end = self.lines.first.unwrap_or(read.len());
        if end.is_none() && !self.begun {
            // Validate early, or a client that speaks another protocol would hang until the timeout.
            let begun = match self.lines.first {
                Some(end) => request_line(&read[..end]).map(|_| true),
                None => check_prefix(read).map(|()| false),
            };
            self.begun = begun.map_err(|failure| refused(failure, read))?;
        }
        if end.unwrap_or(read.len()) - line_end > max_bytes {
            return Err(refused(Failure::HeadersTooLarge, read));
        }

        let Some(end) = end else { return Ok(None) };
        let count = self.lines.count.saturating_sub(1);
        *self = Reader::default();
        let head = read.split_to(end).freeze();
        parse(&head, line_end, count).map(Some).map_err(|failure| refused(failure, &head))
    }
}

/// A request line (RFC 9112, section 3): three tokens separated by single spaces.
struct Line<'a> {
    method: Method,
    target: &'a [u8],
    version: Version,
}

/// Checks that the input can be the start of a request line.
fn check_prefix(prefix: &[u8]) -> Result<(), Failure> {
    let method_length = prefix.iter().take(MAX_METHOD + 1).take_while(|byte| **byte != b' ').count();
    if method_length > MAX_METHOD || prefix.first() == Some(&b' ') {
        return Err(Failure::BadRequest);
    }
    // A lone CR may be the start of an empty line.
    let has_method = method_length > 0 && prefix != b"\r";
    if has_method && Method::from_bytes(&prefix[..method_length]).is_err() {
        return Err(Failure::BadRequest);
    }
    if prefix.len() > target::MAX + MAX_METHOD + VERSION {
        return Err(Failure::TargetTooLong);
    }
    Ok(())
}

fn request_line(line: &[u8]) -> Result<Line<'_>, Failure> {
    check_prefix(line)?;
    let line = line.strip_suffix(b"\r\n").unwrap_or(line);
    let mut tokens = line.split(|byte| *byte == b' ');
    let (Some(method), Some(target), Some(version), None) =
        (tokens.next(), tokens.next(), tokens.next(), tokens.next())
    else {
        return Err(Failure::BadRequest);
    };

    let method = Method::from_bytes(method).map_err(|_| Failure::BadRequest)?;
    if target.iter().any(u8::is_ascii_control) {
        return Err(Failure::BadRequest);
    }
    let version = match version {
        b"HTTP/1.1" => Version::HTTP_11,
        b"HTTP/1.0" => Version::HTTP_10,
        [b'H', b'T', b'T', b'P', b'/', major, b'.', minor]
            if major.is_ascii_digit() && minor.is_ascii_digit() =>
        {
            return Err(Failure::Version);
        }
        _ => return Err(Failure::BadRequest),
    };
    Ok(Line { method, target, version })
}

/// Parses a complete head. `line_end` is the end of the request line, and `count` the number of headers.
fn parse(head: &Bytes, line_end: usize, count: usize) -> Result<RequestHeader, Failure> {
    let Line { method, target, version } = request_line(&head[..line_end])?;
    if method == Method::CONNECT {
        return Err(Failure::Connect);
    }
    let uri = target::parse(head.slice_ref(target), &method)?;
    let headers = lines::parse_section(&head.slice(line_end..), count).map_err(|invalid| match invalid {
        HeaderError::Malformed => Failure::BadRequest,
        HeaderError::TooMany => Failure::HeadersTooLarge,
    })?;
    // `Host` is required even with an absolute-form target (RFC 9112, section 3.2).
    if version == Version::HTTP_11 && !headers.contains_key(header::HOST) {
        return Err(Failure::InvalidHost);
    }
    Ok(build(method, uri, version, headers))
}

fn build(method: Method, uri: Uri, version: Version, headers: HeaderMap) -> RequestHeader {
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.method = method;
    parts.uri = uri;
    parts.version = version;
    parts.headers = headers;
    RequestHeader::from(parts)
}

/// Recovers the method and target of a rejected head, where possible, for the access log and metrics.
fn refused(failure: Failure, head: &[u8]) -> Box<RefusedHead> {
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let mut tokens = line.split(|byte| *byte == b' ');
    let method = tokens.next().and_then(|token| Method::from_bytes(token).ok());
    // Pingora would reject CONNECT itself, with its own response.
    let method = method.filter(|method| *method != Method::CONNECT);
    let target = if method.is_some() { tokens.next().map(Bytes::copy_from_slice) } else { None };
    let uri = target.and_then(|target| target::parse(target, &Method::GET).ok()).unwrap_or_default();
    let unknown = || Method::from_bytes(b"-").unwrap_or_default();
    let head = build(method.unwrap_or_else(unknown), uri, Version::HTTP_11, HeaderMap::new());
    Box::new(RefusedHead { failure, head })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    const MAX_HEADER_BYTES: usize = 4096;

    fn take(bytes: &[u8]) -> Result<Option<RequestHeader>, Failure> {
        let mut read = BytesMut::from(bytes);
        Reader::default().take(&mut read, MAX_HEADER_BYTES).map_err(|refused| refused.failure)
    }

    fn err(head: &[u8]) -> Failure {
        match take(head) {
            Ok(taken) => panic!("{}: {taken:?}", head.escape_ascii()),
            Err(failure) => failure,
        }
    }

    #[test]
    fn parses_head_and_keeps_following_bytes() {
        let mut read =
            BytesMut::from(&b"\r\nPOST /a?b HTTP/1.1\r\nHost: x\r\nX-A:1\r\nx-a: \t2 \r\n\r\nbody"[..]);
        let head = Reader::default().take(&mut read, MAX_HEADER_BYTES).ok().unwrap().unwrap();
        assert_eq!((head.method.as_str(), head.uri.to_string().as_str()), ("POST", "/a?b"));
        assert_eq!(head.version, Version::HTTP_11);
        let values: Vec<_> = head.headers.get_all("x-a").iter().collect();
        assert_eq!(values, ["1", "2"]);
        assert_eq!(read, "body");
        assert!(take(b"GET / HTTP/1.1\r\nHost: x\r\n").unwrap().is_none());
        assert!(take(b"").unwrap().is_none());
    }

    #[test]
    fn rejects_ambiguous_heads() {
        for head in [
            &b"GET / HTTP/1.1\nHost: x\n\n"[..],
            b"GET / HTTP/1.1\r\nHost: x\nX: y\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX: a\rb\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX: a\0b\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX : y\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\n X: y\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX: y\r\n\tz\r\n\r\n",
            b"GET / HTTP/1.1\r\n Host: x\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\n: y\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX(: y\r\n\r\n",
            b"GET / HTTP/1.1\r\nHost: x\r\nX\x80: y\r\n\r\n",
            b"GET  / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET /  HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET /a b HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET /\tHTTP/1.1\r\nHost: x\r\n\r\n",
            b" GET / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET / HTTP/1.1 \r\nHost: x\r\n\r\n",
            b"GET / http/1.1\r\nHost: x\r\n\r\n",
            b"GET / HTTP/1.1.1\r\nHost: x\r\n\r\n",
            b"GET / HTTP/11\r\nHost: x\r\n\r\n",
            b"GET /\r\n\r\n",
            b"G\"T / HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET a HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET /a#b HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET * HTTP/1.1\r\nHost: x\r\n\r\n",
            b"\r\n\r\n\r\n\r\n\r\n\r\nGET / HTTP/1.1\r\nHost: x\r\n\r\n",
        ] {
            assert_eq!(err(head), Failure::BadRequest, "{}", head.escape_ascii());
        }
    }

    #[test]
    fn maps_invalid_heads_to_specific_failures() {
        assert_eq!(err(b"GET / HTTP/1.1\r\n\r\n"), Failure::InvalidHost);
        assert_eq!(err(b"GET http://x/ HTTP/1.1\r\n\r\n"), Failure::InvalidHost);
        for version in ["2.0", "0.9", "1.2", "3.0"] {
            let head = format!("GET / HTTP/{version}\r\nHost: x\r\n\r\n");
            assert_eq!(err(head.as_bytes()), Failure::Version, "{version}");
        }
        assert_eq!(err(b"CONNECT x:1 HTTP/1.1\r\nHost: x:1\r\n\r\n"), Failure::Connect);
        let long = format!("GET /{} HTTP/1.1\r\nHost: x\r\n\r\n", "a".repeat(100_000));
        assert_eq!(err(long.as_bytes()), Failure::TargetTooLong);
        assert_eq!(err(&long.as_bytes()[..90_000]), Failure::TargetTooLong, "before its end");
        assert_eq!(err(&[b'a'; 90_000]), Failure::BadRequest, "no method");
        let large = format!("GET / HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "a".repeat(MAX_HEADER_BYTES));
        assert_eq!(err(large.as_bytes()), Failure::HeadersTooLarge);
        assert_eq!(
            err(&large.as_bytes()[..MAX_HEADER_BYTES + 30]),
            Failure::HeadersTooLarge,
            "before its end"
        );
    }

    #[test]
    fn rejects_non_http_input_early() {
        for bytes in [&b"\x16\x03\x01\x02\0"[..], b"\0\0\0\0", b"SSH-2.0-x\r\n", b"GET / HTTP/9.9\r\n"] {
            err(bytes);
        }
    }

    #[test]
    fn refused_head_keeps_method_and_target() {
        let shown = |head: &[u8]| {
            let refused = Reader::default().take(&mut BytesMut::from(head), MAX_HEADER_BYTES).unwrap_err();
            format!("{} {}", refused.head.method, refused.head.uri)
        };
        assert_eq!(shown(b"PUT /a?b HTTP/1.1\r\nHost : x\r\n\r\n"), "PUT /a?b");
        assert_eq!(shown(b"PUT /a HTTP/3.0\r\n\r\n"), "PUT /a");
        assert_eq!(shown(b"CONNECT x:1 HTTP/1.1\r\nHost: x\r\n\r\n"), "- /");
        assert_eq!(shown(b"\x16\x03\x01"), "- /");
    }

    #[test]
    fn result_is_independent_of_read_boundaries() {
        let heads = [
            &b"GET /a HTTP/1.1\r\nHost: x\r\nX: y\r\n\r\nrest"[..],
            b"\r\n\r\nGET /a HTTP/1.0\r\nX: y\r\n\r\n",
            b"GET /a HTTP/1.1\r\nHost: x\r\nX : y\r\n\r\n",
            b"GET /a HTTP/1.1\r\nHost: x\nX: y\r\n\r\n",
            b"GET /a HTTP/2.0\r\nHost: x\r\n\r\n",
        ];
        for head in heads {
            let whole = take(head).map(|head| head.map(|head| format!("{head:?}")));
            for step in 1..head.len() {
                let mut reader = Reader::default();
                let mut read = BytesMut::new();
                let mut last = Ok(None);
                for chunk in head.chunks(step) {
                    read.extend_from_slice(chunk);
                    last = reader.take(&mut read, MAX_HEADER_BYTES).map_err(|refused| refused.failure);
                    if !matches!(last, Ok(None)) {
                        break;
                    }
                }
                let last = last.map(|head| head.map(|head| format!("{head:?}")));
                assert_eq!(last, whole, "{} by {step}", head.escape_ascii());
            }
        }
    }
}
