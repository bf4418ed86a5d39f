//! Response builders for the admin port.

use std::convert::Infallible;

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use http_body_util::combinators::UnsyncBoxBody;
use piko_tunnel::handshake::NODE_ID;
use piko_wire::{NodeId, headers};
use serde::Serialize;

pub(crate) type AdminResponse = Response<Full<Bytes>>;
/// A buffered response or a stream.
pub(crate) type BoxedResponse = Response<UnsyncBoxBody<Bytes, Infallible>>;

pub(crate) fn boxed(response: AdminResponse) -> BoxedResponse {
    response.map(UnsyncBoxBody::new)
}

/// 200 with a value as JSON.
pub(crate) fn json<T: Serialize>(value: &T) -> AdminResponse {
    match serde_json::to_vec(value) {
        Ok(body) => with_type(StatusCode::OK, "application/json; charset=utf-8", body.into()),
        Err(e) => with_type(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", e.to_string().into()),
    }
}

/// A status without a body.
pub(crate) fn status(status: StatusCode) -> AdminResponse {
    let mut response = Response::new(Full::default());
    *response.status_mut() = status;
    response
}

/// A response with the given content type and body.
pub(crate) fn with_type(status: StatusCode, kind: &'static str, body: Bytes) -> AdminResponse {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Names the node whose state a response shows, unless the response already names one.
pub(crate) fn name_node<B>(response: &mut Response<B>, node: &NodeId) {
    if let Ok(id) = HeaderValue::from_str(node.as_str()) {
        response.headers_mut().entry(NODE_ID).or_insert(id);
    }
}

/// An error response. The stable `code` is in both the body and `x-piko-error`.
pub(crate) fn error(status: StatusCode, code: &'static str, message: &str) -> AdminResponse {
    let body = serde_json::json!({ "error": message, "code": code }).to_string();
    let mut response = with_type(status, "application/json; charset=utf-8", body.into());
    response.headers_mut().insert(headers::ERROR, HeaderValue::from_static(code));
    response
}
