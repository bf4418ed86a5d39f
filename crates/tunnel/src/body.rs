//! h2 streams as HTTP bodies, with back-pressure kept from end to end.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::SendStream;
use h2::server::SendResponse;
use http::Response;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Full};
use tokio::time::sleep;

use crate::frame_size::FrameSize;
use crate::limits::LAST_FRAMES;
use crate::progress::Progress;
use crate::receive::{ReceiveError, Receiver, StallWatch};

/// What arrives on a stream, as a body.
pub struct RecvBody {
    stream: Receiver,
    data_done: bool,
    length: Option<u64>,
    progress: Arc<Progress>,
}

impl RecvBody {
    /// The body of a message whose `content-length`, if any, is `length`.
    pub fn new(stream: Receiver, length: Option<u64>) -> Self {
        RecvBody { stream, data_done: false, length, progress: Arc::default() }
    }

    /// Counts each chunk that is handed on.
    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Tells when the tunnel cuts the stream off, also while nobody reads the body. See [`Receiver::stalled`].
    pub fn stalled(&self) -> StallWatch {
        self.stream.stalled()
    }
}

impl Body for RecvBody {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        if !self.data_done {
            match ready!(self.stream.poll_data(cx)) {
                Some(Ok(data)) => {
                    self.progress.count(data.len());
                    if let Some(left) = self.length.as_mut() {
                        // h2 refuses a body that is longer than its content-length (RFC 9113, section 8.1.1).
                        *left = left.saturating_sub(data.len() as u64);
                    }
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Some(Err(e)) => return Poll::Ready(Some(Err(e))),
                None => self.data_done = true,
            }
        }
        let trailers = ready!(self.stream.poll_trailers(cx))?;
        Poll::Ready(trailers.map(|t| Ok(Frame::trailers(t))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.length {
            Some(length) => SizeHint::with_exact(length),
            None if self.stream.is_end_stream() => SizeHint::with_exact(0),
            None => SizeHint::default(),
        }
    }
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

/// Sends a whole body, trailers included. A body that broke off never looks like one that ended: its stream is dropped
/// unfinished. h2 then sends what is queued of heads and a reset behind them, where a reset of ours would take its place
/// and the answer would never have begun, or not, by chance.
pub async fn send_body<B>(
    body: B,
    mut stream: SendStream<Bytes>,
    size: &FrameSize,
) -> Result<(), SendBodyError<B::Error>>
where
    B: Body<Data = Bytes>,
{
    let mut body = std::pin::pin!(body);
    loop {
        let frame = tokio::select! {
            frame = body.frame() => frame,
            // Without this, a source that is silent for an hour keeps an abandoned stream for an hour.
            _ = poll_fn(|cx| stream.poll_reset(cx)) => return Err(SendError::Closed.into()),
        };
        let frame = match frame {
            Some(Ok(frame)) => frame,
            Some(Err(e)) => {
                // Of data, h2 sends nothing more once the stream is dropped.
                sleep(LAST_FRAMES).await;
                return Err(SendBodyError::Source(e));
            }
            None => {
                // The source did not say with its last chunk that it was the last: the end is a frame of its own.
                return Ok(stream.send_data(Bytes::new(), true).map_err(SendError::from)?);
            }
        };
        match frame.into_data() {
            Ok(data) => {
                let end = body.is_end_stream();
                send_data(&mut stream, data, end, size).await?;
                if end {
                    return Ok(());
                }
            }
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    return Ok(stream.send_trailers(trailers).map_err(SendError::from)?);
                }
            }
        }
    }
}

/// Sends an answer that is there whole.
pub async fn send_answer(
    mut respond: SendResponse<Bytes>,
    answer: Response<Full<Bytes>>,
) -> Result<(), SendBodyError<Infallible>> {
    let (parts, body) = answer.into_parts();
    let stream = respond.send_response(Response::from_parts(parts, ()), false).map_err(SendError::from)?;
    send_body(body, stream, &FrameSize::ANY).await
}

/// Sends one chunk in frames of that size, waiting for window as often as it takes.
pub async fn send_data(
    stream: &mut SendStream<Bytes>,
    mut data: Bytes,
    end: bool,
    size: &FrameSize,
) -> Result<(), SendError> {
    // h2 grants no window of nothing: waiting for it might never end.
    if data.is_empty() {
        return if end { Ok(stream.send_data(data, true)?) } else { Ok(()) };
    }
    while data.has_remaining() {
        stream.reserve_capacity(data.len());
        let granted = poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or(SendError::Closed)??;
        let chunk = data.split_to(granted.min(data.len()));
        queue(stream, chunk, end && data.is_empty(), size)?;
    }
    Ok(())
}

/// Hands bytes to h2 that it has window for. Each piece becomes a frame, and other streams have their turn after it.
pub(crate) fn queue(
    stream: &mut SendStream<Bytes>,
    mut data: Bytes,
    end: bool,
    size: &FrameSize,
) -> Result<(), h2::Error> {
    let most = size.of(data.len());
    while !data.is_empty() {
        let frame = data.split_to(most.min(data.len()));
        stream.send_data(frame, end && data.is_empty())?;
    }
    Ok(())
}
