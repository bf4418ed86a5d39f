//! The plugins' response hooks.

use std::sync::Arc;

use bytes::Bytes;
use http::{Response, header};
use piko_plugin_host::{BodyError, Edit, ReadBody, ResponseHead};
use piko_wire::EndpointKey;
use pingora_error::Result;
use pingora_http::ResponseHeader;
use smol_str::ToSmolStr as _;

use super::error::failure;
use crate::proxy::context::{HeldResponse, RequestContext};

/// Runs the response hooks of the plugins that saw the request.
pub(crate) async fn run(response: &mut ResponseHeader, ctx: &mut RequestContext) -> Result<()> {
    let Some(exchange) = &mut ctx.plugins else { return Ok(()) };
    let head = ResponseHead {
        status: response.status,
        endpoint: ctx.endpoint.as_ref().map(EndpointKey::to_smolstr).unwrap_or_default(),
        headers: Arc::new(response.headers.clone()),
    };
    let mut body = ServiceBody(ctx.response.as_deref_mut());
    let edited = exchange.on_response(head, &mut body).await.map_err(|error| failure(error).into_error())?;
    let (mut parts, ()) = Response::new(()).into_parts();
    (parts.status, parts.version) = (edited.head.status, response.version);
    parts.headers = Arc::unwrap_or_clone(edited.head.headers);
    if let (Some(replacement), Some(held)) = (edited.body, body.0) {
        match parts.status.as_u16() {
            204 | 304 => parts.headers.remove(header::CONTENT_LENGTH),
            205 => parts.headers.insert(header::CONTENT_LENGTH, 0.into()),
            _ => parts.headers.insert(header::CONTENT_LENGTH, replacement.len().into()),
        };
        held.replace(if matches!(parts.status.as_u16(), 204 | 205 | 304) { &[] } else { &replacement });
    }
    *response = parts.into();
    apply(exchange.response_edits(), response)
}

/// Applies the edits that request hooks made for the response.
pub(crate) fn apply(edits: &[Edit], response: &mut ResponseHeader) -> Result<()> {
    for edit in edits {
        match edit.clone() {
            Edit::Set(name, value) => response.insert_header(name, value)?,
            Edit::Append(name, value) => drop(response.append_header(name, value)?),
            Edit::Remove(name) => drop(response.remove_header(&name)),
        }
    }
    Ok(())
}

/// The service's body. `None` for an upgrade.
struct ServiceBody<'a>(Option<&'a mut HeldResponse>);

impl ReadBody for ServiceBody<'_> {
    async fn read(&mut self, max: usize) -> Result<Bytes, BodyError> {
        match &mut self.0 {
            Some(HeldResponse { buffer, rest: Some(rest) }) => buffer.fill_from_upstream(rest, max).await,
            Some(HeldResponse { buffer, rest: None }) => buffer.data().read(max).await,
            None => Ok(Bytes::new()),
        }
    }
}
