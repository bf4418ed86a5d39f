//! The receiving half of a stream, which releases flow-control window on behalf of its reader.
//!
//! A chunk's window is released when the next chunk is requested, since the reader has consumed it by then. Readers
//! need not manage windows: one that stops reading applies backpressure to the sender.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::{Reason, RecvStream};
use http::HeaderMap;
use http::request::Parts;
use piko_wire::framing::{content_length, wants_byte_stream};
use piko_wire::headers::MOVED;
use tokio::sync::oneshot;

use super::body_hold::BodyHold;
use super::length::Length;
use crate::flow::recv_buffer::RecvBuffer;
use crate::flow::transfer::{Carrier, Direction, Listed, Transfer};
use crate::flow::windows::{Registered, Slot, Windows};
use crate::limits::TRANSFER;
use crate::shutdown::activity;

/// The receiving half of a stream, created by [`Windows::receive`]. A node gets the tunnel's `Windows` from its
/// [`Opener`](crate::session::node::Opener); an agent gets a receiver with each
/// [`Incoming`](crate::session::agent::Incoming) request.
///
/// The tunnel tracks the stream's unread data. It evicts a stream that goes unread for too long, or that buffers the
/// most when the tunnel is over budget. Eviction frees the data immediately, fails the next read with
/// [`ReceiveError::Stalled`], and notifies any [`StallWatch`]. The owner then resets the stream with
/// [`ReceiveError::reset_reason`].
///
/// ```text
/// let stalled = receiver.stalled();
/// tokio::select! {
///     copied = async { while let Some(chunk) = receiver.data().await { client.write_all(&chunk?).await? } … } => …,
///     () = stalled.wait() => send.send_reset(Reason::ENHANCE_YOUR_CALM),
/// }
/// ```
#[derive(Debug)]
pub struct Receiver {
    source: Source,
    windows: Arc<Windows>,
    /// The chunk that arrived together with the head.
    first: Option<Bytes>,
    /// The bytes returned to the reader whose window has not been released.
    unreleased: usize,
    length: Length,
    /// The bytes read before the stream became a transfer.
    read: u32,
    bulk: Option<Box<Bulk>>,
    hold: Option<Box<BodyHold>>,
}

/// The state of a stream that has become a transfer.
#[derive(Debug)]
struct Bulk {
    transfer: Listed,
    /// The sender has moved to this stream, whose head may not have arrived yet.
    moving: Option<oneshot::Receiver<Registered>>,
    /// The message's own trailers, read while looking for [`MOVED`].
    trailers: Option<HeaderMap>,
}

#[derive(Debug)]
enum Source {
    /// The stream had fully arrived when it was opened. It cannot grow, so it is not tracked.
    Complete(RecvStream),
    /// The stream is still arriving, and the tunnel tracks it.
    Streaming(Registered),
}

/// The reason a stream ended before its message was complete.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The tunnel evicted the stream.
    #[error("stream stalled: evicted from the tunnel because its buffered data was not read")]
    Stalled,
    /// The peer reset the stream, or the tunnel failed.
    #[error(transparent)]
    Stream(#[from] h2::Error),
}

impl ReceiveError {
    /// Returns the HTTP/2 error code, if there is one.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            ReceiveError::Stalled => Some(Reason::ENHANCE_YOUR_CALM),
            ReceiveError::Stream(e) => e.reason(),
        }
    }

    /// Returns the error code to reset the stream with.
    pub fn reset_reason(&self) -> Reason {
        match self {
            ReceiveError::Stalled => Reason::ENHANCE_YOUR_CALM,
            ReceiveError::Stream(_) => Reason::CANCEL,
        }
    }

    /// Returns whether the stream was evicted locally, rather than ended by the peer.
    pub fn is_stalled(&self) -> bool {
        matches!(self, ReceiveError::Stalled)
    }
}

impl Windows {
    /// Wraps a stream like [`Windows::receive`], for a body that may move to a bulk lane.
    pub fn receive_message(self: &Arc<Self>, headers: &mut HeaderMap, stream: RecvStream) -> Receiver {
        if stream.is_end_stream() {
            return self.receiver(Source::Complete(stream), None);
        }
        let length = Length::take(headers, self);
        let mut receiver = self.receive(stream);
        receiver.length = length;
        receiver
    }

    /// Wraps a stream like [`Windows::receive_message`], with a [`BodyHold`] for a body that is still arriving.
    pub(crate) fn receive_request(
        self: &Arc<Self>,
        head: &mut Parts,
        stream: RecvStream,
        now: tokio::time::Instant,
    ) -> Receiver {
        let mut receiver = self.receive_message(&mut head.headers, stream);
        if matches!(receiver.source, Source::Streaming(_)) && !wants_byte_stream(head) {
            receiver.hold = Some(Box::new(BodyHold::new(content_length(&head.headers).ok().flatten(), now)));
        }
        receiver
    }

    fn receiver(self: &Arc<Self>, source: Source, first: Option<Bytes>) -> Receiver {
        Receiver {
            source,
            windows: self.clone(),
            first,
            unreleased: 0,
            length: Length::Pinned,
            read: 0,
            bulk: None,
            hold: None,
        }
    }

    /// Wraps a stream of this tunnel and starts tracking its unread data.
    pub fn receive(self: &Arc<Self>, mut stream: RecvStream) -> Receiver {
        if stream.is_end_stream() {
            return self.receiver(Source::Complete(stream), None);
        }
        // Small responses arrive complete with their head and need no slot.
        let first = match stream.poll_data(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(data))) => Some(data),
            // The next poll returns EOF or the error again.
            Poll::Ready(Some(Err(_)) | None) | Poll::Pending => None,
        };
        if stream.is_end_stream() {
            return self.receiver(Source::Complete(stream), first);
        }
        let registered = self.register(stream, first.as_ref().map_or(0, Bytes::len));
        self.receiver(Source::Streaming(registered), first)
    }
}

impl Receiver {
    /// Returns the next chunk, or `None` at the end of the data. Releases the previous chunk's window.
    pub async fn data(&mut self) -> Option<Result<Bytes, ReceiveError>> {
        poll_fn(|cx| self.poll_data(cx)).await
    }

    /// Polls for the next chunk, which [`Receiver::data`] awaits.
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReceiveError>>> {
        if let Some(hold) = &mut self.hold
            && let Some(end) = ready!(hold.poll_release(cx))
        {
            self.hold = None;
            if end.is_err() {
                // A later read must not find a complete body.
                self.length = Length::Violated;
            }
            return Poll::Ready(end?.map(Ok));
        }

        let mut chunk = ready!(self.poll_source(cx)).transpose()?;
        while chunk.is_none() && ready!(self.poll_move(cx))? {
            chunk = ready!(self.poll_source(cx)).transpose()?;
        }
        match &chunk {
            Some(chunk) => self.length.count(chunk.len()),
            None => self.length.end(),
        }
        if self.length == Length::Violated {
            return Poll::Ready(Some(Err(h2::Error::from(Reason::PROTOCOL_ERROR).into())));
        }

        // If an outage has split a request body, its last chunk or its end is held back.
        if let Some(mut hold) = self.hold.take()
            && let Source::Streaming(source) = &self.source
        {
            let is_last = match &chunk {
                Some(chunk) => hold.is_last(chunk, || self.is_end_stream()),
                None => true,
            };
            if !is_last {
                self.hold = Some(hold);
            } else if hold.has_met_outage(source.windows.line()) {
                hold.hold(chunk, self.windows.clone());
                self.hold = Some(hold);
                return self.poll_data(cx);
            }
        }
        Poll::Ready(chunk.map(Ok))
    }

    /// Returns the transfer, once enough has been read for one.
    pub(super) fn transfer(&self) -> Option<&Arc<Transfer>> {
        self.bulk.as_ref().map(|bulk| &*bulk.transfer)
    }

    /// At the end of the data, switches to the carrier if the sender has. Returns whether it did.
    fn poll_move(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, ReceiveError>> {
        let Some(bulk) = &mut self.bulk else { return Poll::Ready(Ok(false)) };
        let Source::Streaming(source) = &mut self.source else { return Poll::Ready(Ok(false)) };
        if let Carrier::Receive(carrier) = bulk.transfer.take_carrier() {
            // Trailers are what has ended the data, so there is nothing to wait for.
            match source.slot.stream().as_mut().ok_or(ReceiveError::Stalled)?.poll_trailers(cx)? {
                Poll::Ready(Some(trailers)) if trailers.contains_key(MOVED) => bulk.moving = Some(carrier),
                Poll::Ready(trailers) => bulk.trailers = trailers,
                Poll::Pending => self.length = Length::Violated,
            }
        }

        let Some(moving) = &mut bulk.moving else { return Poll::Ready(Ok(false)) };
        let carrier = ready!(std::pin::Pin::new(moving).poll(cx));
        bulk.moving = None;
        let Ok(carrier) = carrier else {
            // The bulk lane has failed.
            self.length = Length::Violated;
            return Poll::Ready(Ok(false));
        };
        source.slot.continue_in(&carrier);
        *source = carrier;
        bulk.transfer.complete_move();
        Poll::Ready(Ok(true))
    }

    /// Records a read, which restarts the stall timeout and may make the stream a transfer.
    fn count(&mut self, bytes: usize) {
        let Source::Streaming(Registered { windows, slot, .. }) = &self.source else { return };
        slot.touch(windows.now());
        if let Some(bulk) = &self.bulk {
            return bulk.transfer.count(bytes, windows);
        }
        self.read += bytes as u32;
        self.set_length(self.read.into());
    }

    /// Makes this a transfer if a message of at least `length` bytes is one.
    pub(super) fn set_length(&mut self, length: u64) {
        if length >= TRANSFER.into()
            && self.bulk.is_none()
            && let Source::Streaming(Registered { windows, id, .. }) = &self.source
        {
            let transfer = windows.transfer(*id, Direction::Receive, self.read);
            transfer.set_length(length);
            if self.length == Length::Pinned {
                transfer.offer(Carrier::Closed);
            }
            self.bulk = Some(Box::new(Bulk { transfer, moving: None, trailers: None }));
        }
    }

    /// Releases the previous chunk's window, and polls the current stream for the next chunk.
    fn poll_source(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReceiveError>>> {
        let unreleased = std::mem::take(&mut self.unreleased);
        let first = self.first.take();
        let polled = match &mut self.source {
            Source::Complete(stream) => {
                if unreleased > 0 {
                    self.windows.count_consumed(unreleased);
                    // This fails only when releasing more than is held.
                    let _ = stream.flow_control().release_capacity(unreleased);
                }
                first.map_or_else(|| stream.poll_data(cx), |first| Poll::Ready(Some(Ok(first))))
            }
            Source::Streaming(Registered { windows, slot, .. }) => match slot.stream().as_mut() {
                Some(stream) => {
                    if unreleased > 0 {
                        windows.count_consumed(unreleased);
                        stream.release(unreleased);
                    }
                    let polled =
                        first.map_or_else(|| stream.poll_data(cx), |first| Poll::Ready(Some(Ok(first))));
                    if polled.is_pending() {
                        slot.set_empty();
                    }
                    polled
                }
                // Eviction has already counted all of the stream's bytes, including unreleased ones.
                None => return Poll::Ready(Some(Err(ReceiveError::Stalled))),
            },
        }
        .map_err(ReceiveError::Stream);
        if let Poll::Ready(Some(Ok(data))) = &polled {
            self.unreleased = data.len();
            self.count(data.len());
        }
        activity::record_received(self.unreleased);
        polled
    }

    /// Returns the trailers after the last chunk, or `Ok(None)` if there are none.
    pub async fn trailers(&mut self) -> Result<Option<HeaderMap>, ReceiveError> {
        poll_fn(|cx| self.poll_trailers(cx)).await
    }

    /// Polls for the trailers, which are ready once all chunks have been taken.
    pub fn poll_trailers(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<HeaderMap>, ReceiveError>> {
        if let Some(trailers) = self.bulk.as_mut().and_then(|bulk| bulk.trailers.take()) {
            return Poll::Ready(Ok(Some(trailers)));
        }
        match &mut self.source {
            Source::Complete(stream) => Poll::Ready(Ok(ready!(stream.poll_trailers(cx))?)),
            Source::Streaming(Registered { slot, .. }) => match slot.stream().as_mut() {
                Some(stream) => Poll::Ready(Ok(ready!(stream.poll_trailers(cx))?)),
                None => Poll::Ready(Err(ReceiveError::Stalled)),
            },
        }
    }

    /// Returns whether everything has been read, including trailers. It is false for a truncated stream, whose next
    /// read fails.
    pub fn is_end_stream(&self) -> bool {
        self.first.is_none()
            && self.hold.is_none()
            && self.length.allows_end()
            && self.bulk.as_ref().is_none_or(|bulk| bulk.moving.is_none() && bulk.trailers.is_none())
            && match &self.source {
                Source::Complete(stream) => stream.is_end_stream(),
                Source::Streaming(Registered { slot, .. }) => {
                    slot.stream().as_ref().is_some_and(RecvBuffer::is_end_stream)
                }
            }
    }

    /// Returns the connection of this stream, for sending in the opposite direction.
    pub fn windows(&self) -> &Arc<Windows> {
        &self.windows
    }

    /// Marks this as a byte stream (TCP, WebSocket), which multiplies its stall timeout by
    /// [`BYTE_STREAM_TIMEOUT_FACTOR`](crate::limits::BYTE_STREAM_TIMEOUT_FACTOR).
    pub fn extend_timeout(&self) {
        if let Source::Streaming(Registered { slot, .. }) = &self.source {
            slot.extend_timeout();
        }
    }

    /// Returns a watch that fires on eviction, for an owner that is blocked writing an earlier chunk.
    pub fn stalled(&self) -> StallWatch {
        match &self.source {
            Source::Complete(_) => StallWatch(None),
            Source::Streaming(Registered { slot, .. }) => StallWatch(Some(slot.clone())),
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        if let Source::Complete(_) = self.source {
            self.windows.count_consumed(self.unreleased + self.first.as_ref().map_or(0, Bytes::len));
        }
    }
}

/// The notification of an eviction, from [`Receiver::stalled`]. It supports one waiting task at a time.
#[derive(Debug, Default)]
pub struct StallWatch(Option<Arc<Slot>>);

impl StallWatch {
    /// Waits until the stream is evicted, which may never happen. It is cancel safe.
    pub async fn wait(&self) {
        match &self.0 {
            Some(slot) => poll_fn(|cx| slot.poll_evicted(cx)).await,
            None => std::future::pending().await,
        }
    }
}
