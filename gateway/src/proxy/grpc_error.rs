//! The gRPC form of an error: HTTP 200 without a body, and with the result in `grpc-status`.
//!
//! The node and its plugins work with the error's HTTP form, so that a gRPC call is retried and guarded like any other
//! request. An agent's error is [restored](restore) to that form on arrival, and every error is [converted](convert)
//! last.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Version, header};
use piko_body::metadata;
use piko_wire::failure::{self, BodyFields};
use piko_wire::{grpc, headers};
use pingora_http::{RequestHeader, ResponseHeader};

use super::endpoint_attempt::EndpointAttempt;

/// The maximum number of a body's bytes that become its `grpc-message`. Encoding can triple them, and clients allow 8
/// KiB of metadata.
const MAX_MESSAGE: usize = 1 << 10;
const STATUS_HEADERS: HeaderValue = HeaderValue::from_static("grpc-status, grpc-message");

/// The parts of a restored error that its head has no room for. It is an extension of the response.
#[derive(Clone)]
pub(super) struct Restored {
    pub(super) message: String,
    /// The body that the agent sends to other clients.
    pub(super) body: Bytes,
}

/// The status of a response before it was converted. It is an extension of the response.
#[derive(Clone, Copy)]
struct HttpStatus(StatusCode);

/// Gives an error that an agent has sent in gRPC's form the status, headers and body that it has for other requests.
///
/// A service cannot pass its response off as such an error, because agents remove `x-piko-error` from it.
pub(super) fn restore<B>(response: &mut Response<B>, request: &HeaderMap) {
    if response.status() != StatusCode::OK {
        return;
    }
    let Some(error) = grpc::take_error(response.headers_mut()) else { return };
    let fields = BodyFields { request_id: request.get(headers::REQUEST_ID), ..BodyFields::default() };
    let body = Bytes::from(failure::body(&error.message, &error.code, fields));
    *response.status_mut() = error.status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
    response.extensions_mut().insert(Restored { message: error.message, body });
}

/// Converts the head of an error if the client has sent a gRPC call. Returns `true` if it did, and the caller must then
/// drop the body.
///
/// `message` is the message of the node's or the agent's error. Any other response uses the text of `body` instead, and
/// so does an error that a plugin has turned into another one.
pub(super) fn convert(
    head: &mut ResponseHeader,
    body: &[u8],
    message: Option<&str>,
    request: &RequestHeader,
    attempt: &EndpointAttempt,
) -> bool {
    // A plugin may have translated the request for its service, but the client reads only its own protocol.
    let sent = attempt.negotiation_headers(&request.headers);
    let Some(content_type) = grpc::content_type(sent) else { return false };
    let status = head.status;
    let has_code = head.headers.contains_key(headers::ERROR);
    let is_written_for_grpc = !has_code && grpc::content_type(&head.headers).is_some();
    if status.as_u16() < 400 || is_written_for_grpc {
        return false;
    }
    let message = match message {
        Some(message) if has_code => message,
        _ => text_of(head, body),
    };

    let mut parts = head.as_owned_parts();
    parts.status = StatusCode::OK;
    parts.extensions.insert(HttpStatus(status));
    metadata::edited(&mut parts.headers);
    for name in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::X_CONTENT_TYPE_OPTIONS] {
        parts.headers.remove(name);
    }
    if request.version != Version::HTTP_2 {
        // gRPC-Web also works over HTTP/1.1, where a response without a length would seem to have a body.
        parts.headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    }
    // A page's gRPC-Web client reads only the headers that CORS exposes.
    if parts.headers.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN) {
        parts.headers.append(header::ACCESS_CONTROL_EXPOSE_HEADERS, STATUS_HEADERS);
    }
    grpc::add_status(&mut parts.headers, content_type, grpc::Code::of(status), message);
    *head = parts.into();
    true
}

/// The status that a response had before any conversion.
pub(super) fn http_status(head: &ResponseHeader) -> StatusCode {
    match head.extensions.get::<HttpStatus>() {
        Some(HttpStatus(status)) => *status,
        None => head.status,
    }
}

/// The status for the access log and metrics, which report a converted error as 200 together with its code. A denial
/// without a code keeps its HTTP status there, or it would look like a success.
pub(super) fn logged_status(head: &ResponseHeader) -> StatusCode {
    match head.extensions.get::<HttpStatus>() {
        Some(HttpStatus(status)) if !head.headers.contains_key(headers::ERROR) => *status,
        _ => head.status,
    }
}

/// The start of a body as text, or the reason phrase of the status if the body has no text.
fn text_of<'a>(head: &ResponseHeader, body: &'a [u8]) -> &'a str {
    let start = &body[..body.len().min(MAX_MESSAGE)];
    let text = start.utf8_chunks().next().map_or("", |chunk| chunk.valid().trim());
    if text.is_empty() || metadata::coding(&head.headers).is_some() {
        return head.status.canonical_reason().unwrap_or_default();
    }
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    /// The headers of a 403 with these headers and this body, if it is converted.
    fn converted(fields: &[(&'static str, &str)], body: &[u8]) -> Option<HeaderMap> {
        let mut request = RequestHeader::build("POST", b"/", None).unwrap();
        request.insert_header(header::CONTENT_TYPE, "application/grpc").unwrap();
        let mut head = ResponseHeader::build(StatusCode::FORBIDDEN, None).unwrap();
        for (name, value) in fields {
            head.insert_header(*name, *value).unwrap();
        }
        convert(&mut head, body, None, &request, &EndpointAttempt::default()).then(|| head.headers.clone())
    }

    #[test]
    fn the_message_is_a_bounded_start_of_the_text() {
        let message = |fields, body| converted(fields, body).unwrap()["grpc-message"].clone();
        assert_eq!(message(&[], "100 % über\n".as_bytes()), "100 %25 %C3%BCber");
        assert_eq!(message(&[], b""), "Forbidden");
        assert_eq!(message(&[("content-encoding", "gzip")], b"compressed"), "Forbidden");
        // The limit falls within a character, which is left out.
        let long = "€".repeat(MAX_MESSAGE);
        assert_eq!(message(&[], long.as_bytes()), "%E2%82%AC".repeat(MAX_MESSAGE / 3));
    }

    #[test]
    fn what_a_plugin_has_written_for_grpc_is_kept() {
        assert_eq!(converted(&[("content-type", "application/grpc")], b""), None);
        assert_eq!(converted(&[("grpc-status", "9")], b"").unwrap()["grpc-status"], "9");
    }
}
