//! The exchange of a client that has channels in place of a connection.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::Reason;
use http::{HeaderMap, Request, StatusCode};
use parking_lot::Mutex;
use pingora_core::protocols::http::ServerSession;
use pingora_core::protocols::l4::socket::SocketAddr;
use pingora_core::protocols::{Digest, SocketDigest};
use pingora_error::{Error, ErrorType, Result};
use pingora_http::ResponseHeader;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::conn::ConnInfo;
use super::exchange::{self, BodyChunk, ClientExchange, ExchangeStats};
use super::session;

/// The client's end of one request.
#[non_exhaustive]
pub struct Client {
    /// The sender of the bytes after a 101. Dropping it is a half-close after the 101, and a disconnect before.
    pub send: UnboundedSender<Bytes>,
    /// The parts of the response, which is truncated unless it has a [`Received::End`].
    pub receive: UnboundedReceiver<Received>,
}

/// A part of a response.
#[derive(Debug, PartialEq)]
#[non_exhaustive]
pub enum Received {
    /// The status of the response head.
    Head(StatusCode),
    /// Bytes of the body, or of the upgraded connection.
    Data(Bytes),
    /// A clean end.
    End,
}

struct Exchange {
    body: Mutex<Bytes>,
    input: Mutex<UnboundedReceiver<Bytes>>,
    /// The channel to the client, which is `None` after an abort.
    output: Mutex<Option<UnboundedSender<Received>>>,
    stats: ExchangeStats,
}

/// Opens a request from a loopback address, and returns both of its ends.
pub(crate) fn open(request: Request<Bytes>) -> (Client, ServerSession) {
    let (head, body) = request.into_parts();
    let (send, input) = unbounded_channel();
    let (output, receive) = unbounded_channel();
    let exchange = Exchange {
        body: body.into(),
        input: input.into(),
        output: Some(output).into(),
        stats: ExchangeStats::default(),
    };
    #[cfg(unix)]
    let socket = SocketDigest::from_raw_fd(-1);
    #[cfg(windows)]
    let socket = SocketDigest::from_raw_socket(0);
    let _ = socket.peer_addr.set(Some(SocketAddr::Inet(([127, 0, 0, 1], 1).into())));
    let digest = Arc::new(Digest { socket_digest: Some(Arc::new(socket)), ..Digest::default() });
    let conn = ConnInfo { digest, tls: None, proxy: None, share: None };

    let session = session::new(head.into(), None, Arc::new(exchange), &conn);
    (Client { send, receive }, session)
}

/// Returns whether the client of a request that has yet to start has dropped its end.
pub(crate) fn has_client_left(session: &ServerSession) -> bool {
    let Some(exchange) = exchange::of(session.req_header()) else { return false };
    exchange.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready()
}

impl Exchange {
    fn is_upgraded(&self) -> bool {
        self.response_head().is_some_and(|head| head.status == StatusCode::SWITCHING_PROTOCOLS)
    }

    fn send(&self, part: Received) -> Result<()> {
        match &*self.output.lock() {
            Some(output) => output.send(part).map_err(|_| disconnected()),
            None => Err(disconnected()),
        }
    }
}

fn disconnected() -> Box<Error> {
    Error::new(ErrorType::ConnectionClosed)
}

impl ClientExchange for Exchange {
    fn stats(&self) -> &ExchangeStats {
        &self.stats
    }

    fn request_done(&self) -> bool {
        self.body.lock().is_empty()
    }

    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        let data = if self.is_upgraded() {
            std::task::ready!(self.input.lock().poll_recv(cx)).unwrap_or_default()
        } else {
            std::mem::take(&mut *self.body.lock())
        };
        self.stats.count_read(data.len());
        Poll::Ready(Ok(if data.is_empty() { BodyChunk::End } else { BodyChunk::Data(data) }))
    }

    fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<Box<Error>> {
        self.input.lock().poll_recv(cx).map(|_| disconnected())
    }

    fn send_head(&self, head: ResponseHeader, end: bool) -> Result<()> {
        self.stats.check_no_response()?;
        let status = head.status;
        self.stats.set_response_head(head);
        self.send(Received::Head(status))?;
        if end { self.send_end(None) } else { Ok(()) }
    }

    fn queue(&self, data: Bytes, end: bool) -> Result<()> {
        self.stats.count_sent(data.len());
        self.send(Received::Data(data))?;
        if end { self.send_end(None) } else { Ok(()) }
    }

    fn has_room(&self) -> bool {
        true
    }

    fn send_end(&self, _: Option<HeaderMap>) -> Result<()> {
        self.send(Received::End)
    }

    fn poll_flush(&self, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn abort(&self, _: Reason) {
        *self.output.lock() = None;
    }

    fn is_multiplexed(&self) -> bool {
        false
    }

    fn set_keep_alive(&self, _: bool) {}

    fn poll_close_write(&self, _: &mut Context<'_>) -> Poll<()> {
        // An error means that the client has already disconnected.
        let _ = self.send_end(None);
        Poll::Ready(())
    }
}
