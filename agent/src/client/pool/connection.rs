//! A service's response, paired with the connection that carries its body.

use http::Response;
use http_body_util::Either;
use hyper::body::Incoming;

use crate::client::h1::H1Connection;
use crate::client::h2::{H2Stream, Http2Body};

/// The connection that carries a response body.
pub(crate) enum PooledConnection {
    Http1(Box<H1Connection>),
    Http2(H2Stream),
}

impl PooledConnection {
    /// Prevents reuse of an HTTP/1.1 connection. Has no effect on a shared HTTP/2 connection.
    pub(crate) fn close_after(&mut self) {
        if let PooledConnection::Http1(conn) = self {
            conn.single_use = true;
        }
    }

    /// Whether the connection is pinned to one client.
    pub(crate) fn is_pinned(&self) -> bool {
        matches!(self, PooledConnection::Http1(conn) if conn.pin_guard.is_some())
    }
}

pub(crate) type ResponseBody = Either<Incoming, Http2Body>;

/// A response whose body is still arriving.
pub(crate) type ServiceResponse = (Response<ResponseBody>, PooledConnection);

pub(super) fn multiplexed((response, stream): (Response<Http2Body>, H2Stream)) -> ServiceResponse {
    (response.map(Either::Right), PooledConnection::Http2(stream))
}

pub(super) fn http1((response, conn): (Response<Incoming>, Box<H1Connection>)) -> ServiceResponse {
    (response.map(Either::Left), PooledConnection::Http1(conn))
}
