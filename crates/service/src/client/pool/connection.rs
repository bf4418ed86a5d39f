//! A service's response, paired with the connection that carries its body.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body as _, Frame};

use crate::client::error::UploadAborted;
use crate::client::h1::H1Connection;
use crate::client::h2::H2Stream;
use crate::client::head::ResponseHead;

/// A response whose body is still arriving.
pub type ServiceResponse = (ResponseHead, PooledConnection);

/// The connection that carries a response body.
pub enum PooledConnection {
    /// A connection that serves only this request.
    Http1(Box<H1Connection>),
    /// A stream of a shared connection.
    Http2(Box<H2Stream>),
}

impl PooledConnection {
    /// Prevents reuse of an HTTP/1.1 connection. It has no effect on a shared HTTP/2 connection.
    pub fn close_after(&mut self) {
        if let PooledConnection::Http1(conn) = self {
            conn.single_use = true;
        }
    }

    /// Returns whether the connection is pinned to one client.
    pub(crate) fn is_pinned(&self) -> bool {
        matches!(self, PooledConnection::Http1(conn) if conn.pin_guard.is_some())
    }

    /// Keeps the unread part of a response compact. An HTTP/1.1 response stays in its socket.
    pub(crate) fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if let PooledConnection::Http2(stream) = self {
            stream.body.read_ahead(cx);
        }
    }

    /// Drives the upload, and is ready once there is nothing more to send.
    pub(crate) fn poll_upload(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), UploadAborted>> {
        match self {
            PooledConnection::Http1(conn) => conn.poll_upload(cx),
            PooledConnection::Http2(stream) => stream.upload.poll(cx),
        }
    }

    /// Polls for the next part of the response body.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match self {
            PooledConnection::Http1(conn) => conn.poll_frame(cx),
            PooledConnection::Http2(stream) => {
                Pin::new(&mut stream.body).poll_frame(cx).map_err(io::Error::other)
            }
        }
    }

    /// Returns whether the whole response has been read.
    pub fn is_end_stream(&self) -> bool {
        match self {
            PooledConnection::Http1(conn) => conn.is_end_stream(),
            PooledConnection::Http2(stream) => stream.body.is_end_stream(),
        }
    }
}
