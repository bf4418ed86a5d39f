//! The receiving half of a stream, which releases flow-control window on behalf of its reader.
//!
//! A chunk's window is released when the next chunk is requested, since the reader has consumed it by then. Readers
//! need not manage windows: one that stops reading applies backpressure to the sender.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::{Reason, RecvStream, StreamId};
use http::HeaderMap;

use crate::flow::recv_buffer::RecvBuffer;
use crate::flow::windows::{Slot, Windows};
use crate::shutdown::activity::{self, Half};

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
    /// Bytes returned to the reader whose window has not been released.
    unreleased: usize,
    /// Whether EOF or an error has been returned.
    done: bool,
}

#[derive(Debug)]
enum Source {
    /// The stream had fully arrived when it was opened. It cannot grow, so it is not tracked.
    Complete(RecvStream),
    /// The stream is still arriving, and the tunnel tracks it.
    Streaming(StreamId, Arc<Slot>),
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
    /// The HTTP/2 error code, if there is one.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            ReceiveError::Stalled => Some(Reason::ENHANCE_YOUR_CALM),
            ReceiveError::Stream(e) => e.reason(),
        }
    }

    /// The error code to reset the stream with.
    pub fn reset_reason(&self) -> Reason {
        match self {
            ReceiveError::Stalled => Reason::ENHANCE_YOUR_CALM,
            ReceiveError::Stream(_) => Reason::CANCEL,
        }
    }

    /// Whether the stream was evicted locally, rather than ended by the peer.
    pub fn is_stalled(&self) -> bool {
        matches!(self, ReceiveError::Stalled)
    }
}

impl Windows {
    /// Wraps a stream of this tunnel and starts tracking its unread data.
    pub fn receive(self: &Arc<Self>, mut stream: RecvStream) -> Receiver {
        let receiver =
            |source, first| Receiver { source, windows: self.clone(), first, unreleased: 0, done: false };
        if stream.is_end_stream() {
            return receiver(Source::Complete(stream), None);
        }
        // Small responses arrive complete with their head and need no slot.
        let first = match stream.poll_data(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(data))) => Some(data),
            // The next poll returns EOF or the error again.
            Poll::Ready(Some(Err(_)) | None) | Poll::Pending => None,
        };
        if stream.is_end_stream() {
            return receiver(Source::Complete(stream), first);
        }
        let id = stream.stream_id();
        let slot = self.register(stream, first.as_ref().map_or(0, Bytes::len));
        receiver(Source::Streaming(id, slot), first)
    }
}

impl Receiver {
    /// Returns the next chunk, or `None` at the end of the data. Releases the previous chunk's window.
    pub async fn data(&mut self) -> Option<Result<Bytes, ReceiveError>> {
        poll_fn(|cx| self.poll_data(cx)).await
    }

    /// [`Receiver::data`] for callers that poll.
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReceiveError>>> {
        let unreleased = std::mem::take(&mut self.unreleased);
        let first = self.first.take();
        let polled = match &mut self.source {
            Source::Complete(stream) => {
                if unreleased > 0 {
                    self.windows.count_consumed(unreleased);
                    // Fails only when releasing more than is held.
                    let _ = stream.flow_control().release_capacity(unreleased);
                }
                first.map_or_else(|| stream.poll_data(cx), |first| Poll::Ready(Some(Ok(first))))
            }
            Source::Streaming(_, slot) => match slot.stream().as_mut() {
                Some(stream) => {
                    if unreleased > 0 {
                        self.windows.count_consumed(unreleased);
                        stream.release(unreleased);
                    }
                    first.map_or_else(|| stream.poll_data(cx), |first| Poll::Ready(Some(Ok(first))))
                }
                // Eviction has already counted all of the stream's bytes, including unreleased ones.
                None => return Poll::Ready(Some(Err(ReceiveError::Stalled))),
            },
        }
        .map_err(ReceiveError::Stream);
        match &polled {
            Poll::Ready(Some(Ok(data))) => {
                self.unreleased = data.len();
                if let Source::Streaming(_, slot) = &self.source {
                    slot.touch(self.windows.now());
                }
            }
            Poll::Ready(_) => self.done = true,
            Poll::Pending => {}
        }
        activity::record(Half::Receive, self.unreleased, self.unreleased > 0);
        polled
    }

    /// The trailers, after the last chunk. Returns `Ok(None)` if there are none.
    pub async fn trailers(&mut self) -> Result<Option<HeaderMap>, ReceiveError> {
        poll_fn(|cx| self.poll_trailers(cx)).await
    }

    /// See [`Receiver::trailers`]. Waits until all chunks have been taken.
    pub fn poll_trailers(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<HeaderMap>, ReceiveError>> {
        match &mut self.source {
            Source::Complete(stream) => Poll::Ready(Ok(ready!(stream.poll_trailers(cx))?)),
            Source::Streaming(_, slot) => match slot.stream().as_mut() {
                Some(stream) => Poll::Ready(Ok(ready!(stream.poll_trailers(cx))?)),
                None => Poll::Ready(Err(ReceiveError::Stalled)),
            },
        }
    }

    /// Whether everything has been read, including trailers. False for a truncated stream: the next read fails.
    pub fn is_end_stream(&self) -> bool {
        self.first.is_none()
            && match &self.source {
                Source::Complete(stream) => stream.is_end_stream(),
                Source::Streaming(_, slot) => slot.stream().as_ref().is_some_and(RecvBuffer::is_end_stream),
            }
    }

    /// The connection of this stream, for sending in the opposite direction.
    pub fn windows(&self) -> &Arc<Windows> {
        &self.windows
    }

    /// Marks this as a byte stream (TCP, WebSocket), which multiplies its stall timeout by
    /// [`BYTE_STREAM_TIMEOUT_FACTOR`](crate::limits::BYTE_STREAM_TIMEOUT_FACTOR).
    pub fn extend_timeout(&self) {
        if let Source::Streaming(_, slot) = &self.source {
            slot.extend_timeout();
        }
    }

    /// Returns a watch that fires on eviction, for an owner that is blocked writing an earlier chunk.
    pub fn stalled(&self) -> StallWatch {
        match &self.source {
            Source::Complete(_) => StallWatch(None),
            Source::Streaming(_, slot) => StallWatch(Some(slot.clone())),
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let Source::Streaming(id, slot) = &self.source else {
            return self.windows.count_consumed(self.unreleased + self.first.as_ref().map_or(0, Bytes::len));
        };
        self.windows.unregister(*id);
        // A `StallWatch` may keep the slot alive, so free the stream's data now.
        let stream = slot.stream().take();
        // A stream that was fully read and released holds nothing.
        if let Some(mut stream) = stream.filter(|_| !self.done || self.unreleased > 0) {
            // This includes the unreleased bytes.
            self.windows.count_consumed(stream.used());
        }
    }
}

/// Eviction notification from [`Receiver::stalled`]. Supports one waiting task at a time.
#[derive(Debug)]
pub struct StallWatch(Option<Arc<Slot>>);

impl StallWatch {
    /// Waits until the stream is evicted, which may never happen. Cancel safe.
    pub async fn wait(&self) {
        match &self.0 {
            Some(slot) => poll_fn(|cx| slot.poll_evicted(cx)).await,
            None => std::future::pending().await,
        }
    }
}
