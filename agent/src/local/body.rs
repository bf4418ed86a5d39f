//! The body of a request to a tower service.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::Either;
use hyper::body::Incoming;
use piko_service::client;

/// The body of a request that [`Handle::serve`](crate::Handle::serve) passes to a service. It streams from the client
/// as it is read, and may end with trailers. The default is an empty body.
pub struct Body(Either<client::body::Body, Incoming>);

impl Body {
    pub(crate) fn from_tunnel(body: client::body::Body) -> Body {
        Body(Either::Left(body))
    }

    pub(crate) fn from_http1(body: Incoming) -> Body {
        Body(Either::Right(body))
    }
}

impl Default for Body {
    fn default() -> Body {
        Body::from(Bytes::new())
    }
}

impl From<Bytes> for Body {
    fn from(complete: Bytes) -> Body {
        Body::from_tunnel(complete.into())
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").finish_non_exhaustive()
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.0).poll_frame(cx).map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
