//! Local replies: responses that this node generates, as JSON or an HTML page.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use piko_policy::Reply;
use piko_wire::failure::BodyFields;
use piko_wire::headers;
use pingora_error::Result;
use pingora_http::{RequestHeader, ResponseHeader};

use crate::downstream::pages::Pages;

/// A complete response from this node or a plugin.
pub(crate) struct LocalReply {
    pub(super) head: ResponseHeader,
    pub(super) body: Bytes,
    /// The message of the node's own error, for a gRPC client.
    pub(super) message: Option<&'static str>,
    /// Whether `on-local-response` has already run for this response.
    pub(super) has_passed_plugins: bool,
}

impl LocalReply {
    fn new(head: ResponseHeader, body: Bytes) -> LocalReply {
        LocalReply { head, body, message: None, has_passed_plugins: false }
    }

    /// Wraps a response from a plugin or a policy, and gives it the body and length that its status allows.
    pub(super) fn framed(response: Response<Bytes>) -> Result<LocalReply> {
        let (head, body) = response.into_parts();
        let mut head = ResponseHeader::from(head);
        if matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            return Ok(LocalReply::new(head, Bytes::new()));
        }
        // A 205 has no content (RFC 9110, section 15.3.6).
        let body = if head.status == StatusCode::RESET_CONTENT { Bytes::new() } else { body };
        head.insert_header(header::CONTENT_LENGTH, body.len())?;
        Ok(LocalReply::new(head, body))
    }
}

/// Builds the error response as a page for a browser, and otherwise as JSON, which alone has room for `fields`.
pub(super) fn for_failure(
    reply: &Reply,
    fields: BodyFields<'_>,
    request: &RequestHeader,
    pages: &Pages,
) -> Result<LocalReply> {
    let mut head = ResponseHeader::build(reply.status, Some(8))?;
    let body = match pages.of_node(reply, &request.headers) {
        Some(page) => page.render(&mut head, &request.headers)?,
        None => {
            let body = Bytes::from(reply.body(fields));
            head.insert_header(header::CONTENT_TYPE, "application/json")?;
            head.insert_header(header::CONTENT_LENGTH, body.len())?;
            head.insert_header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")?;
            body
        }
    };
    head.insert_header(headers::ERROR, reply.code)?;
    if reply.status == StatusCode::SERVICE_UNAVAILABLE {
        head.insert_header(header::RETRY_AFTER, "1")?;
    }
    if reply.status == StatusCode::UNAUTHORIZED {
        head.insert_header(header::WWW_AUTHENTICATE, "Bearer")?;
    }
    Ok(LocalReply { message: Some(reply.message), ..LocalReply::new(head, body) })
}
