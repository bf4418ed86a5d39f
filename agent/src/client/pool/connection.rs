//! An answer of a service, and the connection that its body still arrives on.

use http::Response;
use http_body_util::Either;
use hyper::body::Incoming;

use crate::client::h1::Link;
use crate::client::h2::{Busy, Http2Body};

/// The connection that an answer's body comes on.
pub(crate) enum Carrier {
    Http1(Box<Link>),
    Http2(Busy),
}

impl Carrier {
    /// Not for another request. Requests that share a connection do not have it to themselves anyway.
    pub(crate) fn close_after(&mut self) {
        if let Carrier::Http1(link) = self {
            link.single_use = true;
        }
    }

    /// Does it serve one client alone?
    pub(crate) fn is_held(&self) -> bool {
        matches!(self, Carrier::Http1(link) if link.hold.is_some())
    }
}

/// What arrives of an answer's body.
pub(crate) type AnswerBody = Either<Incoming, Http2Body>;

/// An answer of the service, its body still arriving.
pub(crate) type ServiceAnswer = (Response<AnswerBody>, Carrier);

/// An answer on a connection that all requests of a thread share.
pub(super) fn multiplexed((response, busy): (Response<Http2Body>, Busy)) -> ServiceAnswer {
    (response.map(Either::Right), Carrier::Http2(busy))
}

/// An answer on a connection that has no other request.
pub(super) fn http1((response, link): (Response<Incoming>, Box<Link>)) -> ServiceAnswer {
    (response.map(Either::Left), Carrier::Http1(link))
}
