//! The response encoder (RFC 9112, sections 4, 6 and 7). Head, framing and body are batched into a single write.

use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use piko_net::Conn;
use piko_wire::{framing, headers};
use pingora_error::{Error, ErrorType, Result};
use pingora_http::{RequestHeader, ResponseHeader};
use tokio::io::AsyncWrite as _;

/// Chunks up to this many bytes are copied next to their framing, which is cheaper than a vectored write.
const MAX_COPY: usize = 4 << 10;
/// The start of every status line.
const VERSION: &str = "HTTP/1.1 ";
/// A last chunk without trailers.
const LAST_CHUNK: &[u8] = b"0\r\n\r\n";

/// The request properties that affect response encoding.
#[derive(Debug, Default)]
pub(crate) struct ResponseOptions {
    /// The method is HEAD, so no body is sent, whatever the headers say (RFC 9110, section 9.3.2).
    bodiless: bool,
    /// The client supports chunked encoding, which HTTP/1.0 lacks.
    chunks: bool,
    /// The client sent `TE: trailers` (RFC 9110, section 10.1.4).
    trailers: bool,
}

/// The framing of a response body.
#[derive(Debug, Default, PartialEq, Eq)]
enum Framing {
    /// The body has a `Content-Length`, of which this many bytes remain.
    Length(u64),
    /// The body is chunked.
    Chunks { allows_trailers: bool },
    /// The body ends when the connection closes. Upgraded connections use this too.
    #[default]
    Connection,
    /// There is no body, and any data is discarded.
    Absent,
}

/// The state of the encoder, and its pending output.
#[derive(Debug, Default)]
pub(crate) struct ResponseWriter {
    framing: Framing,
    /// The head, the framing and small chunks, which are written first.
    front: Vec<u8>,
    /// A chunk too large to copy into `front`.
    chunk: Bytes,
    /// The framing that follows `chunk`.
    back: Vec<u8>,
    /// The number of bytes written so far, across all three buffers.
    written: usize,
    /// The number of bytes of the next status line that probes have written.
    probed: u8,
    /// The final head or a 101 has been queued.
    pub(super) begun: bool,
    /// The end of the response has been queued.
    pub(crate) ended: bool,
}

impl ResponseOptions {
    pub(crate) fn of(head: &RequestHeader) -> ResponseOptions {
        ResponseOptions {
            bodiless: head.method == Method::HEAD,
            chunks: head.version == Version::HTTP_11,
            trailers: head.headers.get_all(header::TE).iter().any(|te| headers::has_token(te, "trailers")),
        }
    }
}

impl Framing {
    /// Selects the framing of a final response, and makes its headers agree. `end` means that no body follows.
    fn select(head: &mut ResponseHeader, options: &ResponseOptions, end: bool) -> Result<Framing> {
        let length = framing::content_length(&head.headers)
            .map_err(|_| internal("invalid response Content-Length"))?;
        head.remove_header(&header::TRANSFER_ENCODING);
        if options.bodiless || matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            return Ok(Framing::Absent);
        }

        match length {
            Some(length) => {
                // Collapse repeated `Content-Length` headers into one.
                if head.headers.get_all(header::CONTENT_LENGTH).iter().nth(1).is_some() {
                    head.insert_header(header::CONTENT_LENGTH, HeaderValue::from(length))?;
                }
                Ok(Framing::Length(length))
            }
            None if end => {
                // Without a length, the client would wait for the connection to close.
                head.insert_header(header::CONTENT_LENGTH, HeaderValue::from(0))?;
                Ok(Framing::Length(0))
            }
            None if options.chunks => {
                head.insert_header(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"))?;
                // A service that announces trailers expects its client to read them (RFC 9110, section 6.6.2).
                let allows_trailers = options.trailers || head.headers.contains_key(header::TRAILER);
                Ok(Framing::Chunks { allows_trailers })
            }
            None => Ok(Framing::Connection),
        }
    }
}

impl ResponseWriter {
    /// Queues an informational head. After a 101, the connection belongs to the new protocol.
    pub(crate) fn queue_interim(&mut self, head: &ResponseHeader) {
        self.begun = head.status == StatusCode::SWITCHING_PROTOCOLS;
        self.encode_head(head, b"");
    }

    /// Queues the final head and selects the body framing. `end` means that no body follows. Returns whether the
    /// connection can be reused.
    pub(crate) fn queue_head(
        &mut self,
        head: &mut ResponseHeader,
        options: &ResponseOptions,
        end: bool,
        mut keep_alive: bool,
    ) -> Result<bool> {
        self.framing = Framing::select(head, options, end)?;
        keep_alive &= self.framing != Framing::Connection;
        if !matches!(self.framing, Framing::Chunks { .. }) {
            head.remove_header(&header::TRAILER);
        }

        head.remove_header(&header::CONNECTION);
        let connection: &[u8] =
            if keep_alive { b"Connection: keep-alive\r\n" } else { b"Connection: close\r\n" };
        self.encode_head(head, connection);
        self.begun = true;
        self.ended = end;
        match self.framing {
            Framing::Length(left) if end && left > 0 => Err(too_short()),
            _ => Ok(keep_alive),
        }
    }

    /// Returns whether closing the connection now would make an incomplete body look complete.
    pub(crate) fn ends_with_connection(&self) -> bool {
        self.begun && !self.ended && self.framing == Framing::Connection
    }

    /// Writes one more byte of [`VERSION`] ahead of the next head. A closed socket answers it with a reset, and a
    /// half-closed one receives the same response as without it. A TCP proxy may need a second byte to notice.
    pub(super) fn poll_probe(&mut self, conn: &mut Conn, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.begun || !self.is_flushed() {
            return Poll::Ready(Ok(()));
        }
        let Some(&byte) = VERSION.as_bytes().get(usize::from(self.probed)) else {
            return Poll::Ready(Ok(()));
        };
        let mut conn = Pin::new(conn);
        let written = ready!(conn.as_mut().poll_write(cx, &[byte]))?;
        if written > 0 {
            self.probed += 1;
        }
        conn.poll_flush(cx)
    }

    /// Encodes a head. `last` is an extra hop-by-hop header line, or empty.
    fn encode_head(&mut self, head: &ResponseHeader, last: &[u8]) {
        let reason = head.get_reason_phrase().unwrap_or_default();
        // Probes have already written the first bytes of this head.
        self.written += usize::from(std::mem::take(&mut self.probed));
        // Reserving a typical head's size makes the buffer grow at most once.
        self.front.reserve(96 + 48 * head.headers.len());
        for part in [VERSION, head.status.as_str(), " ", reason, "\r\n"] {
            self.front.extend_from_slice(part.as_bytes());
        }
        head.header_to_h1_wire(&mut self.front);
        self.front.extend_from_slice(last);
        self.front.extend_from_slice(b"\r\n");
    }

    /// Queues a body chunk. `end` marks the last one.
    pub(crate) fn queue_body(&mut self, data: Bytes, end: bool) -> Result<()> {
        debug_assert!(self.chunk.is_empty() && self.back.is_empty(), "previous chunk not flushed");
        if self.ended && !data.is_empty() {
            return Err(internal("data after end of response"));
        }
        match &mut self.framing {
            Framing::Absent => {}
            Framing::Connection => self.append_data(data),
            Framing::Length(left) => {
                *left = left
                    .checked_sub(data.len() as u64)
                    .ok_or_else(|| internal("response body exceeds Content-Length"))?;
                self.append_data(data);
            }
            // An empty chunk would terminate the body.
            Framing::Chunks { .. } if data.is_empty() => {}
            Framing::Chunks { .. } => {
                // Writing to a `Vec` cannot fail.
                let _ = write!(self.front, "{:x}\r\n", data.len());
                self.append_data(data);
                self.append_framing(b"\r\n");
            }
        }
        if end { self.end(None) } else { Ok(()) }
    }

    /// Queues the end of the body, with trailers if they are allowed.
    pub(crate) fn end(&mut self, trailers: Option<&HeaderMap>) -> Result<()> {
        if self.ended {
            return Ok(());
        }
        self.ended = true;

        match self.framing {
            Framing::Length(left) if left > 0 => return Err(too_short()),
            Framing::Chunks { allows_trailers } => match trailers {
                Some(trailers) if allows_trailers && !trailers.is_empty() => {
                    self.append_framing(&last_chunk_with(trailers));
                }
                _ => self.append_framing(LAST_CHUNK),
            },
            Framing::Length(_) | Framing::Connection | Framing::Absent => {}
        }
        Ok(())
    }

    /// Appends body data. A large chunk is kept as it is, instead of being copied.
    fn append_data(&mut self, data: Bytes) {
        if data.len() <= MAX_COPY {
            self.front.extend_from_slice(&data);
        } else {
            self.chunk = data;
        }
    }

    /// Appends bytes after everything already queued.
    fn append_framing(&mut self, bytes: &[u8]) {
        let last = if self.chunk.is_empty() { &mut self.front } else { &mut self.back };
        last.extend_from_slice(bytes);
    }

    fn queued(&self) -> usize {
        self.front.len() + self.chunk.len() + self.back.len()
    }

    /// Returns whether another chunk can be batched. A bodiless response never has room: its chunks are discarded, so
    /// the queue would never fill and the caller would never flush.
    pub(crate) fn has_room(&self) -> bool {
        self.framing != Framing::Absent && self.queued() <= MAX_COPY
    }

    /// Returns whether all queued bytes have been written.
    pub(crate) fn is_flushed(&self) -> bool {
        self.queued() == 0
    }

    /// Returns what remains to be written of each of the three buffers.
    fn unwritten(&self) -> [IoSlice<'_>; 3] {
        let mut parts: [&[u8]; 3] = [&self.front, &self.chunk, &self.back];
        let mut skip = self.written;
        for part in &mut parts {
            let skipped = skip.min(part.len());
            *part = &part[skipped..];
            skip -= skipped;
        }
        parts.map(IoSlice::new)
    }

    /// Writes all queued bytes, then clears the buffers.
    pub(crate) fn poll_flush(&mut self, conn: &mut Conn, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut conn = Pin::new(conn);
        while self.written < self.queued() {
            let parts = self.unwritten();
            let written = if self.chunk.is_empty() {
                ready!(conn.as_mut().poll_write(cx, &parts[0]))?
            } else {
                ready!(conn.as_mut().poll_write_vectored(cx, &parts))?
            };
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += written;
        }

        ready!(conn.poll_flush(cx))?;
        self.front.clear();
        self.chunk = Bytes::new();
        self.back.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

/// Encodes a last chunk that has trailers.
fn last_chunk_with(trailers: &HeaderMap) -> Vec<u8> {
    let mut lines = b"0\r\n".to_vec();
    for (name, value) in trailers {
        lines.extend_from_slice(name.as_str().as_bytes());
        lines.extend_from_slice(b": ");
        lines.extend_from_slice(value.as_bytes());
        lines.extend_from_slice(b"\r\n");
    }
    lines.extend_from_slice(b"\r\n");
    lines
}

fn too_short() -> Box<Error> {
    internal("response body shorter than Content-Length")
}

fn internal(reason: &'static str) -> Box<Error> {
    Error::explain(ErrorType::InternalError, reason)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    fn request(method: &str, version: Version, te: &str) -> ResponseOptions {
        let mut head = RequestHeader::build(method, b"/", None).unwrap();
        head.set_version(version);
        head.insert_header("te", te).unwrap();
        ResponseOptions::of(&head)
    }

    fn get() -> ResponseOptions {
        request("GET", Version::HTTP_11, "")
    }

    /// Returns the keep-alive decision and the encoded response, with `/` for CRLF and `|` for an empty line.
    fn written(
        options: &ResponseOptions,
        status: u16,
        headers: &[(&'static str, &'static str)],
        body: &[&'static str],
        trailers: Option<(&'static str, &'static str)>,
    ) -> Result<(bool, String)> {
        let mut head = ResponseHeader::build_no_case(status, None).unwrap();
        for (name, value) in headers {
            head.append_header(*name, *value).unwrap();
        }
        let mut response = ResponseWriter::default();
        let keep_alive =
            response.queue_head(&mut head, options, body.is_empty() && trailers.is_none(), true)?;
        for chunk in body {
            response.queue_body(Bytes::from_static(chunk.as_bytes()), false)?;
        }
        let trailers = trailers.map(|(name, value)| {
            HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_static(value))])
        });
        response.end(trailers.as_ref())?;
        let text = String::from_utf8(response.front).unwrap();
        Ok((keep_alive, text.replace("\r\n\r\n", "|").replace("\r\n", "/")))
    }

    #[test]
    fn batches_chunks_up_to_copy_limit() {
        let room_after = |lengths: &[usize]| {
            let mut response = ResponseWriter::default();
            for length in lengths {
                response.queue_body(vec![0; *length].into(), false).unwrap();
            }
            response.has_room()
        };
        assert!(room_after(&[1 << 10]) && room_after(&[1 << 10; 4]));
        assert!(!room_after(&[1 << 10; 5]) && !room_after(&[MAX_COPY + 1]));
        assert!(
            !ResponseWriter { framing: Framing::Absent, ..ResponseWriter::default() }.has_room(),
            "response to HEAD"
        );
    }

    #[test]
    fn framing_depends_on_request_and_status() {
        let is = |options: &ResponseOptions, status, headers: &[_], body: &[_]| {
            written(options, status, headers, body, None).unwrap()
        };
        let kept = |text: &str| (true, text.to_owned());
        let ok = "HTTP/1.1 200 OK";
        assert_eq!(
            is(&get(), 200, &[("content-length", "2")], &["ok"]),
            kept(&format!("{ok}/Content-Length: 2/Connection: keep-alive|ok"))
        );
        let chunks = format!("{ok}/Transfer-Encoding: chunked/Connection: keep-alive|2/ok/1/!/0|");
        assert_eq!(is(&get(), 200, &[], &["ok", "", "!"]), kept(&chunks));
        assert_eq!(
            is(&get(), 200, &[], &[]),
            kept(&format!("{ok}/Content-Length: 0/Connection: keep-alive|"))
        );
        let old = request("GET", Version::HTTP_10, "");
        assert_eq!(is(&old, 200, &[], &["ok"]), (false, format!("{ok}/Connection: close|ok")));
        let head = request("HEAD", Version::HTTP_11, "");
        let lengthy = format!("{ok}/Content-Length: 9/Connection: keep-alive|");
        assert_eq!(is(&head, 200, &[("content-length", "9")], &[]), kept(&lengthy));
        assert_eq!(is(&head, 200, &[], &["x"]), kept(&format!("{ok}/Connection: keep-alive|")));
        assert_eq!(is(&get(), 204, &[], &["x"]), kept("HTTP/1.1 204 No Content/Connection: keep-alive|"));
        assert_eq!(
            is(&get(), 304, &[("content-length", "9")], &[]),
            kept("HTTP/1.1 304 Not Modified/Content-Length: 9/Connection: keep-alive|")
        );
    }

    #[test]
    fn replaces_upstream_framing_headers() {
        let headers = [("transfer-encoding", "gzip"), ("connection", "x"), ("content-length", "2")];
        let (_, text) = written(&get(), 200, &headers, &["ok"], None).unwrap();
        let twice = [headers[2], headers[2]];
        assert_eq!(written(&get(), 200, &twice, &["ok"], None).unwrap().1.matches("ength: 2").count(), 1);
        assert!(written(&get(), 200, &[headers[2], ("content-length", "3")], &["ok"], None).is_err());
        assert_eq!(text, "HTTP/1.1 200 OK/Content-Length: 2/Connection: keep-alive|ok");
    }

    #[test]
    fn content_length_mismatch_is_an_error() {
        let length = [("content-length", "3")];
        assert!(written(&get(), 200, &length, &["ab"], None).is_err(), "short");
        assert!(written(&get(), 200, &length, &["ab", "cd"], None).is_err(), "long");
        assert!(written(&get(), 200, &length, &[], None).is_err(), "nothing");
    }

    #[test]
    fn sends_trailers_only_if_requested_or_announced() {
        let sum = Some(("x-sum", "1"));
        let ends = |options: &ResponseOptions, headers: &[_]| {
            let (_, text) = written(options, 200, headers, &["ok"], sum).unwrap();
            (
                text.contains("railer: x-sum"),
                text.rsplit_once('|').unwrap().0.rsplit_once("ok/").map(|(_, end)| end.to_owned()),
            )
        };
        let te = request("GET", Version::HTTP_11, "trailers");
        let announced = [("trailer", "x-sum")];
        assert_eq!(ends(&te, &[]), (false, Some("0/x-sum: 1".into())));
        assert_eq!(ends(&get(), &announced), (true, Some("0/x-sum: 1".into())));
        assert_eq!(ends(&get(), &[]), (false, Some("0".into())), "not requested");
        // Without chunked encoding, trailers are neither sent nor announced.
        let (_, text) = written(&te, 200, &[("content-length", "2"), announced[0]], &["ok"], sum).unwrap();
        assert!(text.ends_with("|ok") && !text.contains("railer"), "{text}");
        let old = request("GET", Version::HTTP_10, "trailers");
        let (_, text) = written(&old, 200, &announced, &["ok"], sum).unwrap();
        assert!(text.ends_with("|ok") && !text.contains("railer"), "{text}");
    }
}
