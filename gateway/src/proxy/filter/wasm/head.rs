//! The head of a request as plugins see it, and their responses as the node sends them.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Response};
use piko_auth::Claims;
use piko_plugin_host::{LocalResponse, Protocol, RequestHead};
use pingora_proxy::Session;
use smol_str::SmolStr;

use crate::downstream::exchange;
use crate::downstream::head::forwarded;
use crate::proxy::context::RequestContext;

/// The request as plugins see it, without the identity of a token.
pub(super) fn anonymous_head(
    session: &Session,
    ctx: &RequestContext,
    scheme: &'static str,
    endpoint: Option<SmolStr>,
    headers: Arc<HeaderMap>,
) -> RequestHead {
    RequestHead {
        method: session.req_header().method.clone(),
        target: String::from_utf8_lossy(session.req_header().raw_path()).into(),
        authority: ctx.head.host().unwrap_or_default().into(),
        scheme: SmolStr::new_static(scheme),
        client: ctx.client_info.address.ip(),
        connection: (ctx.head.protocol() == piko_wire::Protocol::Tcp).then_some(Protocol::Tcp),
        tls: exchange::tls_of(session.req_header()).cloned(),
        claims: None,
        token: None,
        tenant: None,
        endpoint,
        via: ctx.via().to_vec(),
        headers,
        state: None,
        generation: Some(ctx.generation.into()),
    }
}

/// `http` or `https`, as the client sees it. A trusted proxy's `X-Forwarded-Proto` takes precedence.
pub(super) fn scheme(session: &Session) -> &'static str {
    forwarded::original_scheme(&session.req_header().headers).unwrap_or_else(|| forwarded::scheme(session))
}

pub(super) fn claims_json(claims: &Claims) -> Bytes {
    serde_json::to_vec(claims.json()).unwrap_or_default().into()
}

pub(super) fn into_response(local: LocalResponse) -> Response<Bytes> {
    let mut response = Response::new(local.body);
    *response.status_mut() = local.status;
    *response.headers_mut() = local.headers;
    response
}
