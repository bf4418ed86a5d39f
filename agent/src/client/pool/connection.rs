//! An answer of a service, and the connection that its body still arrives on.

use http::Response;
use http_body_util::Either;
use hyper::body::Incoming;

use crate::client::h1::H1Connection;
use crate::client::h2::{H2Stream, Http2Body};

/// The connection that an answer's body comes on.
pub(crate) enum PooledConnection {
    Http1(Box<H1Connection>),
    Http2(H2Stream),
}

impl PooledConnection {
    /// Not for another request. Requests that share a connection do not have it to themselves anyway.
    pub(crate) fn close_after(&mut self) {
        if let PooledConnection::Http1(conn) = self {
            conn.single_use = true;
        }
    }

    /// Does it serve one client alone?
    pub(crate) fn is_pinned(&self) -> bool {
        matches!(self, PooledConnection::Http1(conn) if conn.pin_guard.is_some())
    }
}

/// What arrives of an answer's body.
pub(crate) type ResponseBody = Either<Incoming, Http2Body>;

/// An answer of the service, its body still arriving.
pub(crate) type ServiceResponse = (Response<ResponseBody>, PooledConnection);

/// An answer on a connection that all requests of a thread share.
pub(super) fn multiplexed((response, stream): (Response<Http2Body>, H2Stream)) -> ServiceResponse {
    (response.map(Either::Right), PooledConnection::Http2(stream))
}

/// An answer on a connection that has no other request.
pub(super) fn http1((response, conn): (Response<Incoming>, Box<H1Connection>)) -> ServiceResponse {
    (response.map(Either::Left), PooledConnection::Http1(conn))
}
