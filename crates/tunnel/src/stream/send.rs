//! The sending half of a stream: it waits for window, and cuts data into frames that suit the line.

use std::convert::Infallible;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, SendStream};
use http::{HeaderMap, Response};
use http_body::Body;
use http_body_util::{BodyExt as _, Full};
use tokio::time::sleep;

use crate::flow::frame_size::FrameSize;
use crate::limits::FLUSH_DELAY;

/// Sends what follows a head. A [`Receiver`](super::receive::Receiver) reads it at the other end.
pub struct Sender {
    stream: SendStream<Bytes>,
    size: FrameSize,
}

/// Why a body was not sent whole.
#[derive(Debug, thiserror::Error)]
pub enum SendBodyError<E> {
    /// Its source broke off. The stream is reset with its last owner, so that the peer sees a broken body.
    #[error("body broke off at its source")]
    Source(#[source] E),
    /// The stream takes nothing more.
    #[error(transparent)]
    Stream(#[from] SendError),
}

/// Why a stream takes nothing more.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The tunnel or the peer ended it.
    #[error("stream ended by the peer: {0}")]
    Ended(#[from] h2::Error),
    /// The peer wants no more of it.
    #[error("stream closed by the peer")]
    Closed,
}

impl Sender {
    /// `size` is that of the tunnel which carries the stream.
    pub fn new(stream: SendStream<Bytes>, size: FrameSize) -> Sender {
        Sender { stream, size }
    }

    /// Sends a whole body, trailers included. A body that broke off never looks like one that ended: its stream is dropped
    /// unfinished. h2 then sends what is queued of heads and a reset behind them, where a reset of ours would take its place
    /// and the answer would never have begun, or not, by chance.
    pub async fn body<B: Body<Data = Bytes>>(mut self, body: B) -> Result<(), SendBodyError<B::Error>> {
        let mut body = std::pin::pin!(body);
        loop {
            let frame = tokio::select! {
                frame = body.frame() => frame,
                // Without this, a source that is silent for an hour keeps an abandoned stream for an hour.
                _ = poll_fn(|cx| self.poll_reset(cx)) => return Err(SendError::Closed.into()),
            };
            let frame = match frame {
                Some(Ok(frame)) => frame,
                Some(Err(e)) => {
                    // Of data, h2 sends nothing more once the stream is dropped.
                    sleep(FLUSH_DELAY).await;
                    return Err(SendBodyError::Source(e));
                }
                None => {
                    // The source did not say with its last chunk that it was the last: the end is a frame of its own.
                    return Ok(self.finish()?);
                }
            };
            match frame.into_data() {
                Ok(data) => {
                    let end = body.is_end_stream();
                    self.data(data, end).await?;
                    if end {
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

    /// Sends one chunk, waiting for window as often as it takes. `end`: it is the last, and no trailers follow.
    pub async fn data(&mut self, mut data: Bytes, end: bool) -> Result<(), SendError> {
        if data.is_empty() && end {
            return self.finish();
        }
        while !data.is_empty() {
            let granted = poll_fn(|cx| self.poll_window(cx, data.len())).await?;
            let chunk = data.split_to(granted);
            self.queue(chunk, end && data.is_empty())?;
        }
        Ok(())
    }

    /// Ends this direction with trailers.
    pub fn trailers(&mut self, trailers: HeaderMap) -> Result<(), SendError> {
        Ok(self.stream.send_trailers(trailers)?)
    }

    /// Ends this direction without trailers.
    pub fn finish(&mut self) -> Result<(), SendError> {
        Ok(self.stream.send_data(Bytes::new(), true)?)
    }

    /// Breaks off both directions. What is still queued is lost.
    pub fn reset(&mut self, reason: Reason) {
        self.stream.send_reset(reason);
    }

    /// Ready when the other end has reset the stream, or the tunnel has broken.
    pub(crate) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(drop)
    }

    /// How many of the `wanted` bytes may be queued now: at least one. With `wanted` 0 it is never ready.
    pub(crate) fn poll_window(
        &mut self,
        cx: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<usize, SendError>> {
        self.stream.reserve_capacity(wanted);
        // h2 reports each grant once. After a grant that has shrunk to nothing, the next round waits.
        loop {
            let granted = ready!(self.stream.poll_capacity(cx)).ok_or(SendError::Closed)??.min(wanted);
            if granted > 0 {
                return Poll::Ready(Ok(granted));
            }
        }
    }

    /// Hands bytes to h2 that it has window for. Each piece becomes a frame, and other streams have their turn after it.
    pub(crate) fn queue(&mut self, mut data: Bytes, end: bool) -> Result<(), SendError> {
        while !data.is_empty() {
            let frame = data.split_to(self.size.next(&data));
            self.stream.send_data(frame, end && data.is_empty())?;
        }
        Ok(())
    }
}

/// Sends an answer that is there whole.
pub async fn send_response(
    mut respond: SendResponse<Bytes>,
    response: Response<Full<Bytes>>,
) -> Result<(), SendBodyError<Infallible>> {
    let (parts, body) = response.into_parts();
    let stream = respond.send_response(Response::from_parts(parts, ()), false).map_err(SendError::from)?;
    Sender::new(stream, FrameSize::ANY).body(body).await
}
