//! The receiving half of a stream as an HTTP body, with end-to-end backpressure.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::progress::Progress;
use super::receive::{ReceiveError, Receiver, StallWatch};

/// An HTTP body that reads from a [`Receiver`].
pub struct RecvBody {
    stream: Receiver,
    data_done: bool,
    length: Option<u64>,
    progress: Arc<Progress>,
}

impl RecvBody {
    /// Creates the body of a message whose `content-length`, if any, is `length`.
    pub fn new(mut stream: Receiver, length: Option<u64>) -> Self {
        let progress = Arc::<Progress>::default();
        stream.set_length(length.unwrap_or_default());
        if let Some(transfer) = stream.transfer() {
            progress.follow(transfer);
        }
        RecvBody { stream, data_done: false, length, progress }
    }

    /// Returns the progress tracker, which counts every chunk that is read.
    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Returns a watch that fires on eviction, even while the body is not being read. See [`Receiver::stalled`].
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
                    if let Some(transfer) = self.stream.transfer() {
                        self.progress.follow(transfer);
                    }
                    if let Some(left) = self.length.as_mut() {
                        // The receiver refuses a body that is longer than its content-length (RFC 9113, section 8.1.1).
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
