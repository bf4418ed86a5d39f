//! A request's body on its way to the service. What was read of it is kept until the service has answered, so that one
//! that refused the request unseen can be asked again.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http_body::{Body as HttpBody, Frame, SizeHint};
use parking_lot::Mutex;
use piko_tunnel::stream::receive::ReceiveError;

/// Most that is kept of a body, bytes: as much as a node keeps.
const MAX_KEPT: usize = 64 << 10;

/// An observer that records a body as it passes, such as the inspector.
pub(crate) trait BodyTap: Send + Sync {
    fn on_data(&self, data: &[u8]);
    fn on_frame(&self, frame: &Frame<Bytes>);
}

/// A request's body: what is here, and then what still comes.
#[derive(Default)]
pub(crate) struct Body {
    here: Bytes,
    /// Boxed: a request's future has room for a body in many places.
    coming: Option<Box<dyn HttpBody<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin>>,
}

impl From<Bytes> for Body {
    fn from(whole: Bytes) -> Body {
        Body { here: whole, coming: None }
    }
}

impl Body {
    pub(crate) fn streaming(
        coming: impl HttpBody<Data = Bytes, Error = ReceiveError> + Send + Sync + Unpin + 'static,
    ) -> Body {
        Body { here: Bytes::new(), coming: Some(Box::new(coming)) }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        if !self.here.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.here)))));
        }
        match &mut self.coming {
            Some(coming) => Pin::new(coming).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.here.is_empty() && self.coming.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let coming = self.coming.as_ref().map_or(SizeHint::with_exact(0), HttpBody::size_hint);
        let whole = coming.exact().map(|coming| SizeHint::with_exact(coming + self.here.len() as u64));
        whole.unwrap_or_default()
    }
}

/// A body that is being sent, and who may want it back.
#[derive(Clone)]
pub(crate) struct KeptBody(Arc<Mutex<Kept>>);

struct Kept {
    body: Body,
    /// What was read of it. Copied: a reference to a piece would keep the whole buffer that it was read into. `None`: it
    /// is not kept any more.
    read: Option<BytesMut>,
}

impl KeptBody {
    pub(crate) fn new(body: Body) -> KeptBody {
        KeptBody(Arc::new(Mutex::new(Kept { body, read: Some(BytesMut::new()) })))
    }

    /// The service has answered: it is not asked again.
    pub(crate) fn forget(&self) {
        self.0.lock().read = None;
    }

    /// The whole body once more, if all that was read of it is here. Nobody else may send it any more.
    pub(crate) fn again(&self) -> Option<Body> {
        let mut kept = self.0.lock();
        let read = kept.read.take()?.freeze();
        let body = std::mem::take(&mut kept.body);
        Some(if read.is_empty() { body } else { Body { here: read, ..body } })
    }
}

impl HttpBody for KeptBody {
    type Data = Bytes;
    type Error = ReceiveError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ReceiveError>>> {
        let Kept { body, read } = &mut *self.0.lock();
        let Some(frame) = ready!(Pin::new(body).poll_frame(cx)).transpose()? else {
            return Poll::Ready(None);
        };
        match (frame.data_ref(), &mut *read) {
            (Some(data), Some(kept)) if kept.len() + data.len() <= MAX_KEPT => kept.extend_from_slice(data),
            // Too much, or trailers, which few requests have.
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
    async fn a_small_body_is_whole_again_until_its_service_answers() {
        let of = |length: usize| KeptBody::new(Bytes::from(vec![b'x'; length]).into());
        for length in [0, 5, MAX_KEPT] {
            let mut body = of(length);
            for _ in 0..2 {
                let read = body.clone().collect().await.unwrap().to_bytes();
                assert_eq!(read.len(), length);
                let again = body.again().unwrap();
                assert_eq!(again.size_hint().exact(), Some(length as u64));
                body = KeptBody::new(again);
            }
            body.forget();
            assert!(body.again().is_none());
        }
        let large = of(MAX_KEPT + 1);
        assert!(large.clone().frame().await.is_some() && large.again().is_none());
    }
}
