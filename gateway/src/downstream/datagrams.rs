//! The exchange of a UDP flow. On the stream, each datagram is a two-byte big-endian length and the payload.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::Reason;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use piko_net::udp::{self, Activity, FlowAddrs};
use pingora_error::{Error, Result};
use pingora_http::ResponseHeader;
use tokio::net::UdpSocket;
use tokio::sync::Notify;

use super::exchange::{BodyChunk, ClientExchange, ExchangeStats};

/// The number of bytes that a flow may have waiting for the tunnel. Further datagrams are dropped.
const MAX_QUEUED: usize = 128 << 10;

/// The datagrams between one client address and a public port.
pub(crate) struct Datagrams {
    socket: Arc<UdpSocket>,
    addrs: FlowAddrs,
    activity: Arc<Activity>,
    state: Mutex<State>,
    stats: ExchangeStats,
    /// The signal that the flow has ended.
    ended: Notify,
}

struct State {
    /// The framed datagrams from the client that the tunnel has not taken yet.
    inbound: BytesMut,
    reader: Option<std::task::Waker>,
    /// The start of a frame from the upstream.
    outbound: BytesMut,
    /// The upstream has accepted the flow with a 101.
    is_established: bool,
    is_ended: bool,
}

impl Datagrams {
    pub(crate) fn new(socket: Arc<UdpSocket>, addrs: FlowAddrs, activity: Arc<Activity>) -> Datagrams {
        let state = State {
            inbound: BytesMut::new(),
            reader: None,
            outbound: BytesMut::new(),
            is_established: false,
            is_ended: false,
        };
        let state = Mutex::new(state);
        let stats = ExchangeStats::default();
        Datagrams { socket, addrs, activity, state, stats, ended: Notify::new() }
    }

    /// Queues a datagram from the client. Returns false if it was dropped.
    pub(crate) fn push(&self, datagram: &[u8]) -> bool {
        let state = &mut *self.state.lock();
        let Ok(length) = u16::try_from(datagram.len()) else { return false };
        if state.is_ended || state.inbound.len() + datagram.len() > MAX_QUEUED {
            return false;
        }
        state.inbound.put_u16(length);
        state.inbound.put_slice(datagram);
        self.activity.received();
        state.wake();
        true
    }

    /// Ends the flow, which ends the stream to the upstream.
    pub(crate) fn end(&self) {
        let state = &mut *self.state.lock();
        state.is_ended = true;
        state.inbound = BytesMut::new();
        state.wake();
        self.ended.notify_one();
    }

    /// Waits until either side has ended the flow, or it has been idle for `timeout`.
    pub(crate) async fn ended(&self, timeout: std::time::Duration) {
        tokio::select! {
            () = self.ended.notified() => {}
            () = self.activity.idle(timeout) => {}
        }
    }
}

impl State {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn poll_inbound(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if !self.inbound.is_empty() {
            return Poll::Ready(Some(std::mem::take(&mut self.inbound).freeze()));
        }
        if self.is_ended {
            return Poll::Ready(None);
        }
        self.reader = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Removes the first complete frame and returns its payload.
fn next_datagram(frames: &mut BytesMut) -> Option<BytesMut> {
    let length = usize::from(u16::from_be_bytes(*frames.first_chunk()?));
    if frames.len() < 2 + length {
        return None;
    }
    frames.advance(2);
    Some(frames.split_to(length))
}

impl ClientExchange for Datagrams {
    fn stats(&self) -> &ExchangeStats {
        &self.stats
    }

    fn request_done(&self) -> bool {
        let state = self.state.lock();
        !state.is_established || state.is_ended
    }

    fn poll_read(&self, cx: &mut Context<'_>) -> Poll<Result<BodyChunk>> {
        let state = &mut *self.state.lock();
        // The upgrade request has no body.
        let data = if state.is_established { ready!(state.poll_inbound(cx)) } else { None };
        if data.is_some() {
            self.activity.opened();
        }
        self.stats.count_read(data.as_ref().map_or(0, Bytes::len));
        Poll::Ready(Ok(data.map_or(BodyChunk::End, BodyChunk::Data)))
    }

    fn poll_disconnect(&self, _: &mut Context<'_>) -> Poll<Box<Error>> {
        Poll::Pending
    }

    fn send_head(&self, head: ResponseHeader, _: bool) -> Result<()> {
        self.stats.check_no_response()?;
        self.state.lock().is_established = head.status == StatusCode::SWITCHING_PROTOCOLS;
        self.stats.set_response_head(head);
        Ok(())
    }

    fn queue(&self, data: Bytes, _: bool) -> Result<()> {
        let state = &mut *self.state.lock();
        if !state.is_established {
            return Ok(());
        }
        self.stats.count_sent(data.len());
        state.outbound.put(data);
        while let Some(datagram) = next_datagram(&mut state.outbound) {
            // A datagram is dropped if the socket's buffer is full, as on any network.
            let _ = udp::try_send(&self.socket, &datagram, self.addrs);
            self.activity.replied();
        }
        Ok(())
    }

    fn has_room(&self) -> bool {
        true
    }

    fn send_end(&self, _: Option<HeaderMap>) -> Result<()> {
        Ok(())
    }

    fn poll_flush(&self, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn abort(&self, _: Reason) {
        self.end();
    }

    fn is_multiplexed(&self) -> bool {
        false
    }

    fn set_keep_alive(&self, _: bool) {}

    fn poll_close_write(&self, _: &mut Context<'_>) -> Poll<()> {
        self.end();
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_reassembled_from_single_bytes() {
        let mut frames = BytesMut::new();
        let mut datagrams = Vec::new();
        for byte in *b"\0\x02ab\0\0\0\x01c\0\x05d" {
            frames.put_u8(byte);
            datagrams.extend(std::iter::from_fn(|| next_datagram(&mut frames)));
        }
        assert_eq!(datagrams, [&b"ab"[..], b"", b"c"]);
    }
}
