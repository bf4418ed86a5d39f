//! The plugins' response hooks.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, Version, header};
use piko_plugin_host::{BodyError, BodyStream, Edit, ReadBody, ResponseHead};
use piko_policy::Failure;
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use smol_str::ToSmolStr as _;

use super::error::failure;
use crate::proxy::body::buffer::fill_response;
use crate::proxy::body::response::ResponseBody;
use crate::proxy::context::RequestContext;
use crate::route::preference::agent_id;

/// Runs the response hooks of the plugins that saw the request.
pub(crate) async fn run(response: &mut ResponseHeader, ctx: &mut RequestContext) -> Result<()> {
    let upstream = ctx.current.responder().map(agent_id);
    let Some(exchange) = &mut ctx.current.plugins else { return Ok(()) };
    let head = ResponseHead {
        status: response.status,
        endpoint: ctx.current.endpoint.as_ref().map(EndpointKey::to_smolstr).unwrap_or_default(),
        upstream,
        headers: Arc::new(response.headers.clone()),
    };
    let mut body = ServiceBody { held: ctx.response.as_deref_mut(), failure: None };
    let edited = exchange.on_response(head, &mut body).await;
    let edited = edited.map_err(|error| body.failure.unwrap_or_else(|| failure(error)).into_error())?;

    let (head, replacement) = framed(edited, response.version);
    *response = head;
    if let Some(replacement) = replacement
        && let Some(held) = body.held
    {
        *held = ResponseBody::complete(replacement);
    }
    apply(exchange.response_edits(), response)
}

/// Splits the hooks' response into its head and their replacement for the body, if any. The head gets the length of
/// that replacement.
pub(super) fn framed(
    edited: piko_plugin_host::Response,
    version: Version,
) -> (ResponseHeader, Option<Bytes>) {
    let (mut parts, ()) = Response::new(()).into_parts();
    parts.status = edited.head.status;
    parts.version = version;
    parts.headers = Arc::unwrap_or_clone(edited.head.headers);
    let body = edited
        .body
        .map(|body| if matches!(parts.status.as_u16(), 204 | 205 | 304) { Bytes::new() } else { body });
    if let Some(body) = &body
        && !parts.status.is_informational()
    {
        match parts.status.as_u16() {
            204 | 304 => parts.headers.remove(header::CONTENT_LENGTH),
            _ => parts.headers.insert(header::CONTENT_LENGTH, body.len().into()),
        };
    }
    (parts.into(), body)
}

/// Applies the edits that request hooks made for the response.
pub(crate) fn apply(edits: &[Edit], response: &mut ResponseHeader) -> Result<()> {
    for edit in edits {
        match edit.clone() {
            Edit::Set(name, value) => response.insert_header(name, value)?,
            Edit::Append(name, value) => {
                response.append_header(name, value)?;
            }
            Edit::Remove(name) => {
                response.remove_header(&name);
            }
        }
    }
    Ok(())
}

/// The service's response body, as plugins read it.
struct ServiceBody<'a> {
    /// The body, which the response to an upgrade lacks.
    held: Option<&'a mut ResponseBody>,
    /// The reason why the body could not be read.
    failure: Option<Failure>,
}

impl ReadBody for ServiceBody<'_> {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        self.fill(max).await?;
        match self.stream() {
            Some(body) => body.read(max).await,
            None => Ok(Bytes::new()),
        }
    }

    async fn fill(&mut self, max: usize) -> Result<(), BodyError> {
        let Some(body) = &mut self.held else { return Ok(()) };
        self.failure = fill_response(body, max).await.err();
        if self.failure.is_some() { Err(BodyError::Unreadable) } else { Ok(()) }
    }

    fn stream(&mut self) -> Option<&mut BodyStream> {
        Some(self.held.as_mut()?.chain())
    }
}
