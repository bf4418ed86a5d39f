//! A byte stream over binary WebSocket messages, for load balancers that pass no other upgrade.
//!
//! Message boundaries carry no meaning. A close frame ends both directions (RFC 6455, section 5.5.1). If both ends
//! negotiated [`WS_TCP_PROTOCOL`], a text message closes only the sender's direction. If not, a client may also
//! end the connection between two messages without a close frame, as Piko in Go does.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures_util::{Sink as _, Stream as _};
use http::HeaderMap;
use http::header::SEC_WEBSOCKET_PROTOCOL;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::Io;
use super::fragments::Fragments;
use crate::handshake::{WS_TCP_PROTOCOL, lists};

/// The maximum size of a sent message or a received frame, in bytes.
const MAX_MESSAGE: usize = 1 << 20;
/// The size of the read buffer, in bytes, which is one TLS record. tungstenite zeroes it before each read, and its
/// default is 128 KiB.
const READ_BUFFER: usize = 16 << 10;
/// The size of the write buffer, in bytes. tungstenite's default of 128 KiB would add queueing delay on a slow link.
const WRITE_BUFFER: usize = 4 << 10;
/// The maximum buffered output, in bytes. Only pongs for a peer that pings without reading can reach it.
const MAX_WRITE_BUFFER: usize = 4 * MAX_MESSAGE;
/// The text message that ends its sender's direction.
const END: &str = "end";
/// The interval between keepalive pings. It is well below the idle timeouts of load balancers, which start at 30 s.
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// A WebSocket as a byte stream.
pub struct WebSocketIo<S> {
    messages: WebSocketStream<Fragments<S>>,
    role: Role,
    unread: Bytes,
    /// Whether half-close was negotiated.
    half_close: bool,
    /// This end has closed its direction.
    sent_end: bool,
    /// The peer has closed its direction.
    received_end: bool,
    /// The peer has ended the connection without a close frame, and expects none.
    is_peer_gone: bool,
    /// The timer for pings, if [`WebSocketIo::keep_alive`] has enabled them.
    pings: Option<Interval>,
    /// A write or flush returned `Pending`. Sending a ping now would replace the writer's waker with the reader's.
    write_pending: bool,
}

/// Wraps the node's end of a WebSocket, after its 101.
pub async fn server<S: Io>(io: S) -> WebSocketIo<S> {
    wrap(io, Role::Server).await
}

/// Wraps the agent's end of a WebSocket, after the node's 101.
pub async fn client<S: Io>(io: S) -> WebSocketIo<S> {
    wrap(io, Role::Client).await
}

async fn wrap<S: Io>(io: S, role: Role) -> WebSocketIo<S> {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER)
        .write_buffer_size(WRITE_BUFFER)
        .max_write_buffer_size(MAX_WRITE_BUFFER)
        .max_message_size(Some(MAX_MESSAGE))
        .max_frame_size(Some(MAX_MESSAGE));
    let messages = WebSocketStream::from_raw_socket(Fragments::new(io), role, Some(config)).await;
    WebSocketIo {
        messages,
        role,
        unread: Bytes::new(),
        half_close: false,
        sent_end: false,
        received_end: false,
        is_peer_gone: false,
        pings: None,
        write_pending: false,
    }
}

impl<S: Io> WebSocketIo<S> {
    /// Enables half-close if the peer's handshake `headers` list [`WS_TCP_PROTOCOL`].
    #[must_use]
    pub fn negotiated(self, headers: &HeaderMap) -> WebSocketIo<S> {
        WebSocketIo { half_close: lists(headers, SEC_WEBSOCKET_PROTOCOL, WS_TCP_PROTOCOL), ..self }
    }

    /// Sends a ping every 10 s while a read is pending, so that intermediaries do not close an idle connection.
    #[must_use]
    pub fn keep_alive(self) -> WebSocketIo<S> {
        let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        WebSocketIo { pings: Some(pings), ..self }
    }

    /// Sends a ping if one is due. A failure is ignored, because the next read or write reports errors, and a full
    /// socket is not idle.
    fn poll_ping(&mut self, cx: &mut Context<'_>) {
        // After `END` the peer stops reading, and unread pings would look like a stalled stream.
        if self.sent_end {
            return;
        }
        let Some(pings) = &mut self.pings else { return };
        while pings.poll_tick(cx).is_ready() {
            let mut messages = Pin::new(&mut self.messages);
            if !self.write_pending && matches!(messages.as_mut().poll_ready(cx), Poll::Ready(Ok(()))) {
                let _ = messages.as_mut().start_send(Message::Ping(Bytes::new()));
                let _ = messages.poll_flush(cx);
            }
        }
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.messages).poll_ready(cx);
        self.write_pending = polled.is_pending();
        polled.map_err(to_io)
    }

    /// Closes the connection. Call it only after both directions have ended: a load balancer may treat a half-close as
    /// a full close.
    fn poll_close(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_peer_gone {
            ready!(Pin::new(&mut self.messages).poll_close(cx)).map_err(to_io)?;
        }
        Pin::new(self.messages.get_mut()).poll_shutdown(cx)
    }

    /// Returns whether an end of file without a close frame is a clean end, as it is from a client of Piko in Go.
    fn may_end_without_close(&self) -> bool {
        self.role == Role::Server && !self.half_close && self.messages.get_ref().is_between_messages()
    }
}

impl<S: Io> AsyncRead for WebSocketIo<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            if self.received_end {
                if self.sent_end {
                    // Both directions are complete, so an error here loses no data.
                    let _ = ready!(self.poll_close(cx));
                }
                return Poll::Ready(Ok(()));
            }
            let Poll::Ready(message) = Pin::new(&mut self.messages).poll_next(cx) else {
                self.poll_ping(cx);
                return Poll::Pending;
            };
            match message {
                Some(Ok(Message::Binary(data))) => self.unread = data,
                // tungstenite responds to pings automatically.
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                // A node sends this code when it aborts the connection or loses the agent.
                Some(Ok(Message::Close(Some(frame)))) if frame.code == CloseCode::Away => {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
                }
                Some(Ok(Message::Close(_))) | None => self.received_end = true,
                Some(Ok(Message::Text(text))) if self.half_close && text == END => self.received_end = true,
                Some(Ok(Message::Text(_))) => {
                    return Poll::Ready(Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "unexpected text message; a tunnel uses binary messages",
                    )));
                }
                Some(Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)))
                    if self.may_end_without_close() =>
                {
                    self.received_end = true;
                    self.is_peer_gone = true;
                }
                Some(Err(e)) => return Poll::Ready(Err(to_io(e))),
            }
        }
        let n = self.unread.len().min(out.remaining());
        out.put_slice(&self.unread[..n]);
        self.unread.advance(n);
        Poll::Ready(Ok(()))
    }
}

impl<S: Io> AsyncWrite for WebSocketIo<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_ready(cx))?;
        let n = data.len().min(MAX_MESSAGE);
        let message = Message::Binary(Bytes::copy_from_slice(&data[..n]));
        Pin::new(&mut self.messages).start_send(message).map_err(to_io)?;
        Poll::Ready(Ok(n))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.messages).poll_flush(cx);
        self.write_pending = polled.is_pending();
        polled.map_err(to_io)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.received_end {
            self.sent_end = true;
            return self.poll_close(cx);
        }
        if !self.half_close {
            self.sent_end = true;
            return Pin::new(&mut self.messages).poll_close(cx).map_err(to_io);
        }
        if !self.sent_end {
            ready!(self.poll_ready(cx))?;
            Pin::new(&mut self.messages).start_send(Message::text(END)).map_err(to_io)?;
            self.sent_end = true;
        }
        self.poll_flush(cx)
    }
}

fn to_io(error: Error) -> io::Error {
    match error {
        Error::Io(e) => e,
        Error::ConnectionClosed | Error::AlreadyClosed => io::ErrorKind::BrokenPipe.into(),
        Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => io::ErrorKind::ConnectionReset.into(),
        other => io::Error::other(other),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http::HeaderValue;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Guards against losing data that the peer sends after this end has half-closed.
    #[tokio::test]
    async fn reading_continues_after_a_half_close() {
        let agreed =
            HeaderMap::from_iter([(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WS_TCP_PROTOCOL))]);
        let (near, far) = tokio::io::duplex(1000);
        let mut near = client(near).await.negotiated(&agreed);
        let mut far = server(far).await.negotiated(&agreed);
        let request = async {
            near.write_all(b"request").await.unwrap();
            near.shutdown().await.unwrap();
            let mut response = String::new();
            near.read_to_string(&mut response).await.unwrap();
            response
        };
        let response = async {
            let mut request = String::new();
            far.read_to_string(&mut request).await.unwrap();
            far.write_all(b"response to ").await.unwrap();
            far.write_all(request.as_bytes()).await.unwrap();
            far.shutdown().await.unwrap();
        };
        let ((), received) = tokio::join!(response, request);
        assert_eq!(received, "response to request");
    }

    /// The frames are masked with zeros.
    #[tokio::test]
    async fn a_go_client_sends_a_message_of_any_size_and_no_close_frame() {
        let fragment = |first: u8| [&[first, 0xFE, 0x10, 0, 0, 0, 0, 0][..], &[7; 0x1000]].concat();
        let ping = [0x89, 0x80, 0, 0, 0, 0].to_vec();
        let sent = [fragment(2), ping, fragment(0).repeat(598), fragment(0x80)].concat();
        for (missing, half_close) in [(0, false), (1, false), (fragment(0).len(), false), (0, true)] {
            let (near, mut far) = tokio::io::duplex(1021);
            let mut near = WebSocketIo { half_close, ..server(near).await };
            let mut read = Vec::new();
            let write = async {
                far.write_all(&sent[..sent.len() - missing]).await.unwrap();
                far.shutdown().await.unwrap();
            };
            let ((), result) = tokio::join!(write, near.read_to_end(&mut read));
            assert_eq!(
                result.ok(),
                (missing == 0 && !half_close).then_some(600 * 0x1000),
                "{missing} {half_close}"
            );
            assert!(read.len() >= 599 * 0x1000 && read.iter().all(|byte| *byte == 7));
        }
    }

    #[tokio::test]
    async fn going_away_is_a_read_error() {
        let (near, mut far) = tokio::io::duplex(1000);
        let mut near = client(near).await;
        far.write_all(&[0x82, 4, b'h', b'a', b'l', b'f', 0x88, 2, 0x03, 0xe9]).await.unwrap();
        let mut read = Vec::new();
        assert!(near.read_to_end(&mut read).await.is_err());
        assert_eq!(read, b"half");
    }

    #[tokio::test]
    async fn bytes_cross_whatever_the_message_sizes() {
        let (near, far) = tokio::io::duplex(1000);
        let mut near = client(near).await;
        let mut far = server(far).await;
        let sent: Vec<u8> = (0..3_000_000u32).map(|n| n as u8).collect();
        let expected = sent.clone();
        let write = async move {
            near.write_all(&sent).await.unwrap();
            near.flush().await.unwrap();
            near
        };
        let read = async {
            let mut got = vec![0; expected.len()];
            far.read_exact(&mut got).await.unwrap();
            got
        };
        let (_near, got) = tokio::join!(write, read);
        assert!(got == expected);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_is_pinged_until_its_write_side_ends() {
        let agreed =
            HeaderMap::from_iter([(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(WS_TCP_PROTOCOL))]);
        let (near, mut far) = tokio::io::duplex(1000);
        let mut near = client(near).await.negotiated(&agreed).keep_alive();
        let idle = PING_INTERVAL * 7 / 2;
        tokio::time::timeout(idle, near.read_u8()).await.unwrap_err();
        near.shutdown().await.unwrap();
        tokio::time::timeout(idle, near.read_u8()).await.unwrap_err();
        drop(near);
        let mut sent = Vec::new();
        far.read_to_end(&mut sent).await.unwrap();
        // A masked ping has 6 bytes, `END` has 9.
        assert_eq!((sent.len(), [sent[0], sent[6], sent[12], sent[18]]), (27, [0x89, 0x89, 0x89, 0x81]));
    }
}
