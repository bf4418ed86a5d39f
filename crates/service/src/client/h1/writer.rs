//! The sending half of an HTTP/1.1 exchange: the request head, and the body in its framing (RFC 9112, sections 6 and
//! 7).

use std::io::{IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, HeaderValue, header};
use http_body::{Body as _, Frame};
use piko_wire::framing::Framing;
use piko_wire::headers;

use super::transport::Transport;
use crate::client::body::Body;
use crate::client::error::UploadAborted;
use crate::client::header_case::HeaderCase;
use crate::client::request::ServiceRequest;

/// Chunks up to this size, in bytes, are copied, so that one write carries several. Larger ones are written in place.
const MAX_COPIED_CHUNK: usize = 16 << 10;
/// No further chunk is added to a write of this size, in bytes.
const MAX_BATCH: usize = 64 << 10;

/// The part of a request that is still to be sent. The default is a complete request, which holds no memory.
#[derive(Default)]
pub(super) struct RequestWriter {
    /// The next write is `copied[written..]`, then `large`, then `suffix`.
    copied: Vec<u8>,
    written: usize,
    large: Bytes,
    suffix: &'static [u8],
    /// The stream may be holding written bytes back.
    needs_flush: bool,
    body: Body,
    /// The framing of what remains in `body`.
    framing: Framing,
    /// The request's `Trailer` header.
    announced: Option<HeaderValue>,
    case: HeaderCase,
}

impl RequestWriter {
    /// Starts sending `request`, whose head is already `encoded`.
    pub(super) fn new(encoded: Vec<u8>, request: &ServiceRequest, body: Body) -> RequestWriter {
        let framing = request.framing;
        let announced = request.trailers.clone();
        RequestWriter {
            copied: encoded,
            body,
            framing,
            announced,
            case: request.case,
            ..RequestWriter::default()
        }
    }

    pub(super) fn is_done(&self) -> bool {
        !self.has_body() && !self.has_output() && !self.needs_flush
    }

    fn has_body(&self) -> bool {
        !matches!(self.framing, Framing::Absent | Framing::Length(0))
    }

    fn has_output(&self) -> bool {
        self.written < self.copied.len() || !self.large.is_empty() || !self.suffix.is_empty()
    }

    /// Sends what is available, and is ready once the whole request is sent, or discarded after a write error.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        io: &mut Transport,
    ) -> Poll<Result<(), UploadAborted>> {
        // The loop is bounded by the stream's window, and yields when the connection's poll budget is spent.
        while !self.is_done() {
            if self.written == 0 && self.large.is_empty() && self.suffix.is_empty() {
                self.gather(cx)?;
            }
            if self.has_output() {
                ready!(self.poll_write(cx, io));
                continue;
            }
            if self.needs_flush {
                ready!(io.poll_flush(cx));
                self.needs_flush = false;
            }
            if self.has_body() {
                // `gather` has registered the waker.
                return Poll::Pending;
            }
            *self = RequestWriter::default();
        }
        Poll::Ready(Ok(()))
    }

    /// Adds the chunks that have arrived to the next write.
    fn gather(&mut self, cx: &mut Context<'_>) -> Result<(), UploadAborted> {
        while self.has_body() && self.large.is_empty() && self.copied.len() < MAX_BATCH {
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else { break };
            match frame.transpose().map_err(|_| UploadAborted)?.map(Frame::into_data) {
                Some(Ok(data)) if data.is_empty() => {}
                Some(Ok(data)) => self.push(data)?,
                Some(Err(frame)) => self.end(frame.into_trailers().ok())?,
                None => self.end(None)?,
            }
        }
        Ok(())
    }

    /// Adds one chunk of the body to the next write, in its framing.
    fn push(&mut self, data: Bytes) -> Result<(), UploadAborted> {
        let suffix: &[u8] = if let Framing::Length(left) = &mut self.framing {
            // The service would read any excess as another request.
            *left = left.checked_sub(data.len() as u64).ok_or(UploadAborted)?;
            b""
        } else {
            // Writing to a `Vec` cannot fail.
            let _ = write!(self.copied, "{:X}\r\n", data.len());
            b"\r\n"
        };
        if data.len() > MAX_COPIED_CHUNK {
            self.large = data;
            self.suffix = suffix;
        } else {
            self.copied.extend_from_slice(&data);
            self.copied.extend_from_slice(suffix);
        }
        Ok(())
    }

    /// Ends a chunked body. Any other body that ends here is shorter than its length.
    fn end(&mut self, trailers: Option<HeaderMap>) -> Result<(), UploadAborted> {
        let framing = std::mem::take(&mut self.framing);
        if framing != Framing::Open {
            return Err(UploadAborted);
        }

        self.copied.extend_from_slice(b"0\r\n");
        if let (Some(mut trailers), Some(announced)) = (trailers, &self.announced) {
            headers::strip_trailers(&mut trailers);
            for (name, value) in &trailers {
                // Request controls are not allowed in trailers either (RFC 9110, section 6.5.1).
                let is_control = matches!(*name, header::CACHE_CONTROL | header::MAX_FORWARDS);
                if !is_control && headers::has_token(announced, name.as_str()) {
                    self.case.write(&mut self.copied, name.as_str(), value.as_bytes());
                }
            }
        }
        self.copied.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, io: &mut Transport) -> Poll<()> {
        let parts = [&self.copied[self.written..], &self.large, self.suffix].map(IoSlice::new);
        let only_copied = self.large.is_empty() && self.suffix.is_empty();
        let bytes = ready!(io.poll_write(cx, if only_copied { &parts[..1] } else { &parts }));

        let copied = bytes.min(parts[0].len());
        let large = (bytes - copied).min(parts[1].len());
        let suffix = (bytes - copied - large).min(parts[2].len());
        self.written += copied;
        self.large.advance(large);
        self.suffix = &self.suffix[suffix..];
        self.needs_flush = true;
        if !self.has_output() {
            // The buffers are freed, because the client may pause for a long time.
            self.copied = Vec::new();
            self.written = 0;
            self.large = Bytes::new();
        }
        Poll::Ready(())
    }
}
