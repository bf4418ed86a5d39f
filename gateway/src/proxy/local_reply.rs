//! Local replies: responses that this node generates, as JSON, an HTML page or a gRPC status.

use bytes::Bytes;
use http::{Response, StatusCode, Version, header};
use piko_wire::failure::BodyFields;
use piko_wire::{grpc, headers};
use pingora_error::Result;
use pingora_http::{RequestHeader, ResponseHeader};

use crate::downstream::pages::Pages;
use piko_policy::Reply;

/// A complete response from this node or a plugin.
pub(crate) struct LocalReply {
    pub(super) head: ResponseHeader,
    pub(super) body: Bytes,
    /// `on-local-response` has run.
    pub(super) has_passed_plugins: bool,
}

impl LocalReply {
    fn new(head: ResponseHeader, body: Bytes) -> LocalReply {
        LocalReply { head, body, has_passed_plugins: false }
    }

    /// Frames a response from a plugin or policy.
    pub(super) fn framed(response: Response<Bytes>) -> Result<LocalReply> {
        let (head, body) = response.into_parts();
        let mut head = ResponseHeader::from(head);
        if matches!(head.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            return Ok(LocalReply::new(head, Bytes::new()));
        }
        // RFC 9110, section 15.3.6.
        let body = if head.status == StatusCode::RESET_CONTENT { Bytes::new() } else { body };
        head.insert_header(header::CONTENT_LENGTH, body.len())?;
        Ok(LocalReply::new(head, body))
    }
}

/// Builds the error response in the client's format. Only JSON has room for `fields`.
pub(super) fn for_failure(
    reply: &Reply,
    fields: BodyFields<'_>,
    request: &RequestHeader,
    pages: &Pages,
) -> Result<LocalReply> {
    if let Some(content_type) = grpc::content_type(&request.headers) {
        let response = grpc::error_response(content_type, reply.grpc, reply.message, reply.code);
        let mut head = ResponseHeader::from(response.into_parts().0);
        if request.version != Version::HTTP_2 {
            // gRPC-Web, over HTTP/1.1.
            head.insert_header(header::CONTENT_LENGTH, 0)?;
        }
        return Ok(LocalReply::new(head, Bytes::new()));
    }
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
    Ok(LocalReply::new(head, body))
}
