//! What arrives on a stream as an HTTP body, with back-pressure kept from end to end.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

use super::progress::Progress;
use super::receive::{ReceiveError, Receiver, StallWatch};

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
