//! The sending half of a stream, which waits for window and splits data into frames sized for the link.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderMap, Response};
use http_body::Body;
use http_body_util::{BodyExt as _, Full};
use piko_wire::headers::MOVED;
use tokio::time::sleep;

use crate::flow::frame_size;
use crate::flow::transfer::{Carrier, Direction, Listed, Transfer};
use crate::flow::windows::Windows;
use crate::limits::{FLUSH_DELAY, SMALL_FRAME, TRANSFER};
use crate::shutdown::activity;

/// The position of a chunk in the data that a [`Sender`] sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkPosition {
    /// The stream stays open after the chunk, for more data, trailers or a separate end.
    NotLast,
    /// The chunk ends the stream.
    Last,
}

impl ChunkPosition {
    /// Returns [`ChunkPosition::Last`] if the chunk ends the stream.
    pub fn last_if(ends_stream: bool) -> ChunkPosition {
        if ends_stream { ChunkPosition::Last } else { ChunkPosition::NotLast }
    }
}

/// Sends a message's body and trailers. A [`Receiver`](super::receive::Receiver) reads them at the other end.
pub struct Sender {
    stream: SendStream<Bytes>,
    /// The connection that the stream currently runs on, or `None` if it is unmetered.
    windows: Option<Arc<Windows>>,
    /// The bytes sent before the stream became a transfer.
    sent: u32,
    bulk: Option<Box<Bulk>>,
}

/// The state of a stream that has become a transfer.
struct Bulk {
    transfer: Listed,
    frame_size: usize,
    /// The stream on which the transfer began, once it has moved. It still carries the other direction.
    origin: Option<SendStream<Bytes>>,
}

/// The reason a body was not sent completely.
#[derive(Debug, thiserror::Error)]
pub enum SendBodyError<E> {
    /// The source failed. The stream is reset when its last handle drops, so the peer sees a truncated body.
    #[error("body truncated at its source")]
    Source(#[source] E),
    /// The stream accepts no more data.
    #[error(transparent)]
    Stream(#[from] SendError),
}

/// The reason a stream accepts no more data.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The tunnel or the peer ended it.
    #[error("stream ended by the peer: {0}")]
    Ended(#[from] h2::Error),
    /// The peer closed the stream.
    #[error("stream closed by the peer")]
    Closed,
}

impl Sender {
    /// Wraps a stream of the tunnel that `windows` belongs to.
    pub fn new(stream: SendStream<Bytes>, windows: Arc<Windows>) -> Sender {
        Sender { windows: Some(windows), ..Sender::unmetered(stream) }
    }

    /// Wraps a stream that only the peer's settings limit. Use it for single messages, and for connections that are not
    /// tunnels.
    pub fn unmetered(stream: SendStream<Bytes>) -> Sender {
        Sender { stream, windows: None, sent: 0, bulk: None }
    }

    /// Makes the stream a transfer before its size does, and returns that transfer. Returns `None` if the stream is
    /// unmetered.
    pub fn transfer(&mut self) -> Option<Arc<Transfer>> {
        let windows = self.windows.as_ref()?;
        let start = || {
            let transfer = windows.transfer(self.stream.stream_id(), Direction::Send, self.sent);
            Box::new(Bulk { transfer, frame_size: SMALL_FRAME, origin: None })
        };
        let bulk = self.bulk.get_or_insert_with(start);
        Some(Arc::clone(&bulk.transfer))
    }

    /// Sends a whole body, including trailers.
    ///
    /// If the source fails, the stream is dropped unfinished, so a truncated body never looks complete. h2 then sends
    /// any queued head followed by a reset. An explicit reset would discard a queued head, and whether the peer saw the
    /// response start would depend on timing.
    pub async fn body<B: Body<Data = Bytes>>(mut self, body: B) -> Result<(), SendBodyError<B::Error>> {
        let mut body = std::pin::pin!(body);
        loop {
            let frame = tokio::select! {
                // A ready frame needs no check for a reset, because sending it would fail.
                biased;
                frame = body.frame() => frame,
                // Otherwise an idle source would keep an abandoned stream alive indefinitely.
                _ = poll_fn(|cx| self.poll_reset(cx)) => return Err(SendError::Closed.into()),
            };
            let frame = match frame {
                Some(Ok(frame)) => frame,
                Some(Err(e)) => {
                    // h2 discards queued data once the stream is dropped.
                    sleep(FLUSH_DELAY).await;
                    return Err(SendBodyError::Source(e));
                }
                None => {
                    // The source did not mark its last chunk, so END_STREAM needs its own frame.
                    return Ok(self.finish()?);
                }
            };
            match frame.into_data() {
                Ok(data) => {
                    let position = ChunkPosition::last_if(body.is_end_stream());
                    self.data(data, position).await?;
                    if position == ChunkPosition::Last {
                        return Ok(());
                    }
                }
                Err(frame) => {
                    if let Ok(trailers) = frame.into_trailers() {
                        return Ok(self.trailers(trailers)?);
                    }
                }
            }
        }
    }

    /// Sends one chunk, waiting for window as needed.
    pub async fn data(&mut self, mut data: Bytes, position: ChunkPosition) -> Result<(), SendError> {
        if data.is_empty() && position == ChunkPosition::Last {
            return self.finish();
        }
        while !data.is_empty() {
            let granted = poll_fn(|cx| self.poll_window(cx, data.len())).await?;
            let chunk = data.split_to(granted);
            self.queue(chunk, if data.is_empty() { position } else { ChunkPosition::NotLast })?;
        }
        Ok(())
    }

    /// Sends as much of a non-empty chunk as the window allows, and returns that length. It is cancel safe.
    pub async fn write(&mut self, data: Bytes) -> Result<usize, SendError> {
        let granted = poll_fn(|cx| self.poll_window(cx, data.len())).await?;
        self.queue(data.slice(..granted), ChunkPosition::NotLast)?;
        Ok(granted)
    }

    /// Ends this direction with trailers.
    pub fn trailers(&mut self, mut trailers: HeaderMap) -> Result<(), SendError> {
        trailers.remove(MOVED);
        Ok(self.stream.send_trailers(trailers)?)
    }

    /// Ends this direction without trailers.
    pub fn finish(&mut self) -> Result<(), SendError> {
        Ok(self.stream.send_data(Bytes::new(), true)?)
    }

    /// Resets both directions, discarding queued data.
    pub fn reset(&mut self, reason: Reason) {
        self.stream.send_reset(reason);
        if let Some(origin) = self.bulk.as_mut().and_then(|bulk| bulk.origin.as_mut()) {
            origin.send_reset(reason);
        }
    }

    /// Polls until the peer has reset the stream or the tunnel has failed.
    pub(crate) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(drop)
    }

    /// Polls for window and returns how many of the `wanted` bytes may be queued, at least one. It is never ready if
    /// `wanted` is 0.
    pub(crate) fn poll_window(
        &mut self,
        cx: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<usize, SendError>> {
        let wanted = ready!(self.poll_pace(cx, wanted))?;
        self.stream.reserve_capacity(wanted);
        // h2 reports each grant once. If a grant has shrunk to zero, the next iteration waits.
        loop {
            let Poll::Ready(capacity) = self.stream.poll_capacity(cx) else {
                activity::record_send_blocked();
                return Poll::Pending;
            };
            let granted = capacity.ok_or(SendError::Closed)??.min(wanted);
            if granted > 0 {
                activity::record_sent(granted);
                return Poll::Ready(Ok(granted));
            }
        }
    }

    /// Keeps a transfer's queue in h2 short, so that it can soon move, and moves it once it has a carrier. Returns how
    /// many of the `wanted` bytes it may add.
    fn poll_pace(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<Result<usize, SendError>> {
        if self.bulk.is_none() && wanted.saturating_add(self.sent as usize) >= TRANSFER as usize {
            self.transfer();
        }
        let Some(bulk) = &mut self.bulk else { return Poll::Ready(Ok(wanted)) };
        let Some(windows) = &mut self.windows else { return Poll::Ready(Ok(wanted)) };

        if let Carrier::Send(mut carrier, lane) = bulk.transfer.take_carrier()
            && carrier.poll_reset(cx).is_pending()
        {
            self.stream.send_trailers(HeaderMap::from_iter([(MOVED, 1.into())]))?;
            let left = std::mem::replace(&mut self.stream, carrier);
            bulk.origin.get_or_insert(left);
            *windows = lane;
            bulk.transfer.complete_move();
        }

        let (frame_size, max) = windows.frame_size().of_transfer();
        bulk.frame_size = frame_size;
        // After a reset, the poll for window returns the error.
        if bulk.transfer.poll_queued(cx, max).is_pending() && self.stream.poll_reset(cx).is_pending() {
            activity::record_send_blocked();
            return Poll::Pending;
        }
        Poll::Ready(Ok(wanted.min(max)))
    }

    /// Queues data that already has window, split into frames so that other streams can interleave.
    pub(crate) fn queue(&mut self, mut data: Bytes, position: ChunkPosition) -> Result<(), SendError> {
        let size = match (&self.bulk, &self.windows) {
            (_, None) => data.len(),
            (None, Some(windows)) => {
                self.sent += data.len() as u32;
                windows.count_short_stream(data.len());
                windows.frame_size().of(data.len())
            }
            (Some(bulk), Some(windows)) => {
                bulk.transfer.count(data.len(), windows);
                data = bulk.transfer.queue(data, windows);
                bulk.frame_size
            }
        };
        while !data.is_empty() {
            let frame = data.split_to(frame_size::unaligned(&data, size.min(data.len())));
            let ends_stream = position == ChunkPosition::Last && data.is_empty();
            self.stream.send_data(frame, ends_stream)?;
        }
        Ok(())
    }
}

/// Sends a fully buffered response.
pub async fn send_response(
    mut respond: SendResponse<Bytes>,
    response: Response<Full<Bytes>>,
) -> Result<(), SendBodyError<Infallible>> {
    let (parts, body) = response.into_parts();
    let stream = respond.send_response(Response::from_parts(parts, ()), false).map_err(SendError::from)?;
    Sender::unmetered(stream).body(body).await
}
