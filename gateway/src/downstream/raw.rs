//! Connections without HTTP, presented to the lifecycle as the upgrade request that `piko forward` would send.
//!
//! Policies, plugins, limits, logs and metrics then apply to both alike. No response head reaches the client: a 101
//! starts the byte stream, and any other response closes the connection.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::Reason;
use http::{HeaderMap, Method, StatusCode, header};
use piko_net::Conn;
use piko_tunnel::handshake::TCP_PATH;
use piko_wire::EndpointKey;
use pingora_error::{Error, Result};
use pingora_http::{RequestHeader, ResponseHeader};

use super::exchange::{BodyChunk, ClientExchange, ExchangeStats};
use super::h1::exchange::Http1;
use crate::names::PublicPort;

/// A request extension that names the endpoint that the port or the server name has selected. The client of such a
/// request cannot send a token.
#[derive(Clone)]
pub(crate) struct PublicEndpoint {
    pub(crate) endpoint: EndpointKey,
    /// The public port, or `None` if a server name has selected the endpoint.
    pub(crate) port: Option<PublicPort>,
}

/// What has selected the endpoint of a connection.
#[derive(Clone, Copy)]
pub(crate) enum Entrance<'a> {
    Port(PublicPort),
    ServerName(&'a str),
}

/// Builds the upgrade request for a connection to `endpoint`. `protocol` is the value of its `Upgrade` header.
pub(crate) fn request(
    endpoint: &EndpointKey,
    entrance: Entrance<'_>,
    protocol: &'static str,
) -> Result<RequestHeader> {
    let (host, port) = match entrance {
        Entrance::Port(port) => ("", Some(port)),
        Entrance::ServerName(name) => (name, None),
    };
    let path = format!("{TCP_PATH}{}", endpoint.endpoint);
    let mut head = RequestHeader::build_no_case(Method::GET, path.as_bytes(), Some(4))?;
    head.insert_header(header::HOST, host)?;
    head.insert_header(header::CONNECTION, http::HeaderValue::from_static("upgrade"))?;
    head.insert_header(header::UPGRADE, http::HeaderValue::from_static(protocol))?;
    head.extensions_mut().insert(PublicEndpoint { endpoint: endpoint.clone(), port });
    Ok(head)
}

/// The exchange of a TCP connection.
pub(crate) struct RawTcp {
    inner: Http1,
    /// A 101 has started the byte stream. Nothing is written to the client before then.
    is_established: AtomicBool,
}

impl RawTcp {
    pub(crate) fn new(conn: Conn, head: &RequestHeader) -> RawTcp {
        let mut inner = Http1::new(conn);
        inner.begin(head, None);
        RawTcp { inner, is_established: AtomicBool::new(false) }
    }

    /// Closes the connection. Only an established one lingers, since no other has been sent anything.
    pub(crate) async fn close(self) {
        if self.is_established.into_inner() {
            self.inner.close().await;
        }
    }
}

impl ClientExchange for RawTcp {
    fn stats(&self) -> &ExchangeStats {
        self.inner.stats()
    }

    fn request_done(&self) -> bool {
        self.inner.request_done()
    }

    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        self.inner.poll_read(cx)
    }

    fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.inner.poll_disconnect(cx)
    }

    fn poll_reset(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.inner.poll_reset(cx)
    }

    fn poll_peek(&self, cx: &mut Context<'_>, offset: usize) -> Poll<Result<Bytes>> {
        // The watch for a disconnect reads ahead.
        if let Poll::Ready(error) = self.inner.poll_disconnect(cx) {
            return Poll::Ready(Err(error));
        }
        let data = self.inner.buffered_input(offset);
        if data.is_empty() { Poll::Pending } else { Poll::Ready(Ok(data)) }
    }

    fn send_head(&self, head: ResponseHeader, _: bool) -> Result<()> {
        self.stats().check_no_response()?;
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            self.inner.start_byte_stream();
            self.is_established.store(true, Relaxed);
        }
        self.stats().set_response_head(head);
        Ok(())
    }

    fn queue(&self, data: Bytes, end: bool) -> Result<()> {
        if self.is_established.load(Relaxed) { self.inner.queue(data, end) } else { Ok(()) }
    }

    fn has_room(&self) -> bool {
        self.inner.has_room()
    }

    fn send_end(&self, _: Option<HeaderMap>) -> Result<()> {
        Ok(())
    }

    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.inner.poll_flush(cx)
    }

    fn abort(&self, reason: Reason) {
        self.inner.abort(reason);
    }

    fn is_multiplexed(&self) -> bool {
        false
    }

    fn set_keep_alive(&self, _: bool) {}

    fn poll_close_write(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_close_write(cx)
    }
}
