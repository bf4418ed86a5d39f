//! Request bodies sent to a service, and the replay buffer for retrying a request that the service did not process.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use piko_tunnel::stream::receive::ReceiveError;

/// The maximum size of the replay buffer, in bytes. It matches the node's retry buffer.
const MAX_REPLAY_BYTES: usize = 64 << 10;

/// An observer that records a body as it passes, such as the inspector.
pub trait BodyTap: Send + Sync {
    /// Records bytes that do not come as frames, such as those of an upgraded connection.
    fn on_data(&self, data: &[u8]);
    /// Records the data or trailers of a frame.
    fn on_frame(&self, frame: &Frame<Bytes>);
}

/// A request body: buffered bytes, followed by the part that is still streaming in.
#[derive(Default)]
pub struct Body {
    buffered: Bytes,
    /// The part that is still arriving. It is boxed because a request's future stores a `Body` in many places.
    streaming: Option<Box<dyn HttpBody<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin>>,
}

impl From<Bytes> for Body {
    fn from(complete: Bytes) -> Body {
        Body { buffered: complete, streaming: None }
    }
}

impl Body {
    /// Creates a body that is read as it is sent.
    pub fn streaming(
        streaming: impl HttpBody<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin + 'static,
    ) -> Body {
        Body { buffered: Bytes::new(), streaming: Some(Box::new(streaming)) }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        if !self.buffered.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.buffered)))));
        }
        match &mut self.streaming {
            Some(streaming) => Pin::new(streaming).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.buffered.is_empty() && self.streaming.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let streaming = self.streaming.as_ref().map_or(SizeHint::with_exact(0), HttpBody::size_hint);
        match streaming.exact() {
            Some(streaming) => SizeHint::with_exact(streaming + self.buffered.len() as u64),
            None => SizeHint::default(),
        }
    }
}

/// A shared handle to a body that is being sent. It buffers what is read, so that the request can be retried.
#[derive(Clone)]
pub(crate) struct ReplayBody(Arc<Mutex<ReplayState>>);

struct ReplayState {
    body: Body,
    /// A copy of the bytes read so far, or `None` once the body can no longer be replayed. Referencing a chunk instead
    /// would retain the whole buffer that it was read into.
    read: Option<BytesMut>,
}

impl ReplayBody {
    pub(crate) fn new(body: Body) -> ReplayBody {
        ReplayBody(Arc::new(Mutex::new(ReplayState { body, read: Some(BytesMut::new()) })))
    }

    /// Frees the replay buffer, which is not needed once the service has responded.
    pub(crate) fn release(&self) {
        self.0.lock().read = None;
    }

    /// Returns the body from its start, if everything read so far was buffered. Other handles must no longer be polled.
    pub(crate) fn rewind(&self) -> Option<Body> {
        let mut state = self.0.lock();
        let read = state.read.take()?.freeze();
        let body = std::mem::take(&mut state.body);
        Some(if read.is_empty() { body } else { Body { buffered: read, ..body } })
    }
}

impl HttpBody for ReplayBody {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        let ReplayState { body, read } = &mut *self.0.lock();
        let Some(frame) = ready!(Pin::new(body).poll_frame(cx)).transpose()? else {
            return Poll::Ready(None);
        };
        match (frame.data_ref(), &mut *read) {
            (Some(data), Some(copy)) if copy.len() + data.len() <= MAX_REPLAY_BYTES => {
                copy.extend_from_slice(data)
            }
            // The body is over the limit, or it has trailers, which are too rare to be worth replaying.
            _ => *read = None,
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().body.size_hint()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    #[tokio::test]
    async fn small_body_is_replayable_until_released() {
        let of = |length: usize| ReplayBody::new(Bytes::from(vec![b'x'; length]).into());
        for length in [0, 5, MAX_REPLAY_BYTES] {
            let mut body = of(length);
            for _ in 0..2 {
                let read = body.clone().collect().await.unwrap().to_bytes();
                assert_eq!(read.len(), length);
                let rewind = body.rewind().unwrap();
                assert_eq!(rewind.size_hint().exact(), Some(length as u64));
                body = ReplayBody::new(rewind);
            }
            body.release();
            assert!(body.rewind().is_none());
        }
        let large = of(MAX_REPLAY_BYTES + 1);
        assert!(large.clone().frame().await.is_some() && large.rewind().is_none());
    }
}
