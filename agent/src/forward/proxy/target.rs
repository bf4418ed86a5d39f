//! Percent-encoding of the characters that hyper refuses in a request target. curl and Go send `?filter={"a":1}` as is.

use std::io::Result;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use http::{Method, Request, header};
use hyper::body::{Body as _, Incoming};
use parking_lot::Mutex;
use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncReadExt as _, ReadBuf};

/// The part of a request that the next byte belongs to.
#[derive(Clone, Copy)]
pub(super) enum Position {
    Path,
    Query,
    Headers,
    /// A body, with the number of bytes that are left.
    Body(u64),
}

impl Position {
    /// Returns the position after a head. Encoding ends for good at a chunked body, or where another protocol may
    /// follow.
    pub(super) fn after(request: &Request<Incoming>) -> Position {
        let may_switch =
            request.method() == Method::CONNECT || request.headers().contains_key(header::UPGRADE);
        if may_switch {
            return Position::Body(u64::MAX);
        }
        Position::Body(request.body().size_hint().exact().unwrap_or(u64::MAX))
    }
}

/// A reader that encodes request targets. It yields a head line by line, so that hyper reads no further and alone
/// decides on the framing. The service must set `position` as soon as it is called.
pub(super) struct TargetEncoder<R> {
    pub(super) reader: R,
    pub(super) position: Arc<Mutex<Position>>,
}

impl<R: AsyncBufRead + Unpin> AsyncRead for TargetEncoder<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let TargetEncoder { reader, position } = self.get_mut();
        let mut position = position.lock();
        if let Position::Body(left @ 1..) = *position {
            let mut body = reader.take(left);
            let polled = Pin::new(&mut body).poll_read(cx, out);
            *position = Position::Body(body.limit());
            return polled;
        }
        let buffered = ready!(Pin::new(&mut *reader).poll_fill_buf(cx))?;
        let mut used = 0;
        let line = buffered.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        for &byte in line.iter().take(out.remaining() / "%00".len()) {
            match (*position, byte) {
                (Position::Path, b'<' | b'>' | b'`' | 0x80..)
                | (Position::Query, b'<' | b'>' | b'"' | 0x80..) => {
                    out.put_slice(percent_encode_byte(byte).as_bytes());
                }
                _ => out.put_slice(&[byte]),
            }
            *position = match (*position, byte) {
                (_, b'\n') => Position::Headers,
                (Position::Body(_), _) => Position::Path,
                (Position::Path, b'?') => Position::Query,
                (same, _) => same,
            };
            used += 1;
        }
        Pin::new(reader).consume(used);
        Poll::Ready(Ok(()))
    }
}
